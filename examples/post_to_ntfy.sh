#!/bin/sh
# Send a listener's result to ntfy. It needs jq and curl.
#
# Set NTFY_URL to the URL of a protected topic and NTFY_TOKEN to an access token, and run:
#     restante-agent listen --exec ./handle.sh --on-result "sh examples/post_to_ntfy.sh"
#
# ntfy accepts 4,096 bytes, so a longer result is cut. The event's page has all of it.

text=$(jq -nr --rawfile text "$RESTANTE_RESULT_FILE" '
  $text[:4000] | until(utf8bytelength <= 4000; .[:-1])
  | if . == $text then . else . + "… (cut short)" end') || exit
response=$(printf %s "$text" |
  curl -sS --fail-with-body -H @/dev/fd/3 --data-binary @- "$NTFY_URL" 3<<END
Authorization: Bearer $NTFY_TOKEN
END
) || { code=$?; echo "$response" >&2; exit $code; }
