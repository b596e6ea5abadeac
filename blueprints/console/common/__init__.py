"""Code that the pages share: access control, forms, filters and the layout."""
