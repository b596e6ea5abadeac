"""Code that the pages share: access control, forms, filters and the layout."""

from blueprints.console.common.guard import login_required, permission_required
from blueprints.console.common.responses import render_form
from blueprints.console.common.user import current_user

__all__ = ["current_user", "login_required", "permission_required", "render_form"]
