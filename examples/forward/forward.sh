# Post each event to SERVICE_URL, and wait out that service's outages. It needs curl and jq.
# The exit code 69 reports an outage, and the last line of stderr becomes its reason.
#
#     source instance/demo-agent.env
#     SERVICE_URL=https://example.com/api restante-agent listen --exec 'sh examples/forward/forward.sh'

status=$(jq .payload | curl -sS --max-time 60 --json @- -o /dev/null -w '%{http_code}' "$SERVICE_URL") || exit 69
echo "The service returned $status." >&2
case $status in
  2??) exit 0 ;;
  401 | 403 | 429 | 5??) exit 69 ;;
  *) exit 1 ;;
esac
