#!/bin/sh
# Run seekdb in a new network namespace, because it always listens on all interfaces.
set -eu
PATH=$PATH:/usr/sbin:/sbin

# It crashes if there is only a loopback interface. Both ends of this link stay in the namespace.
ip link add name inner type veth peer name outer
ip address add 192.0.2.1/24 dev inner
for name in lo inner outer; do
    ip link set dev "$name" up
done
export TELEMETRY_ENABLED=false
exec "$@"
