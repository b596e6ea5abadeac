#!/bin/sh
# Post a listener's result to Slack. It needs jq and curl.
#
# Create an incoming webhook in Slack, set SLACK_WEBHOOK_URL, and run:
#     restante-agent listen --exec ./handle.sh --on-result "sh examples/post_to_slack.sh"
#
# The escapes keep a result from notifying everyone with <!channel> or disguising a link.
# The URL is a secret, so it is not an argument, which other users could read.

jq -n --rawfile text "$RESTANTE_RESULT_FILE" '
  $text | . / "&" | join("&amp;") / "<" | join("&lt;") / ">" | join("&gt;")
  | {text: (if length > 39000 then .[:39000] + "… (cut short)" else . end),
     mrkdwn: false, unfurl_links: false, unfurl_media: false}' |
  curl -sS --fail-with-body -H "Content-Type: application/json" \
    --data-binary @- --config /dev/fd/3 >&2 3<<END
url = "$SLACK_WEBHOOK_URL"
END
