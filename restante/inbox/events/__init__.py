"""What an event consists of, and how its parts are stored. Nothing here changes an event's state.

- Before it is stored: `publication`, with the rules in `titles`, `delays` and `json_text`.
- Its rows: `lookup` finds an event by id, `rows` builds statements, and `indexes` keeps its entries
  in the queue, lease and timer tables.
- As JSON: `envelope`, and `page_size` for the size of a response.
- After a failure: `failures`, `error_text`, `error_masks`, `regrouping`, `retries` and `lapses`.
- Other records about it: `timeline`, `runs`, `steps`, `failed_calls`, `answered_by` and
  `kept_payloads`. `archive_pruning` finally deletes an event with all its records.
"""
