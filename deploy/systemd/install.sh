#!/bin/sh
# Install or upgrade Restante as a systemd service.
# See docs/how-to/customize-a-deployment.md#deploy-on-mariadb.
# Without a settings file, this also creates one, and a database in this host's MariaDB.
# With --restore DUMP, it loads a backup into that database before it starts the server.
# Stop every outbox relay first. See docs/how-to/upgrade-and-back-up.md.
set -eu

settings=/etc/restante/restante.env
# Each installation gets its own folder, so that a running server keeps its files until its restart.
# The link /opt/restante/bin points to the active one.
releases=/opt/restante/releases
release=
unfinished_dump=
hint=

fail() {
    echo "$1" >&2
    exit 1
}

clean_up() {
    rm -f "$unfinished_dump"
    [ "$(readlink /opt/restante/bin)" = "$release/bin" ] || rm -rf "$release"
    [ -z "$hint" ] || echo "$hint" >&2
}

create_database() {
    # MariaDB recognizes the system user on its socket, so there is no password.
    mariadb <<'SQL'
CREATE DATABASE IF NOT EXISTS restante CHARACTER SET utf8mb4;
CREATE USER IF NOT EXISTS restante@localhost IDENTIFIED VIA unix_socket;
GRANT ALL ON restante.* TO restante@localhost;
SQL
}

uses_own_database() {
    grep -qE "^RESTANTE_DATABASE_URL=.?mysql://restante@/restante\?unix_socket=" "$settings"
}

check_dump() {
    [ -e "$settings" ] ||
        fail "Put the saved settings folder back first. A restore needs the secret key in $settings."
    uses_own_database ||
        fail "$settings names another database than this script creates. Follow docs/how-to/upgrade-and-back-up.md."
    { grep -q '^CREATE TABLE .restante_tenant. ' "$1" && tail -n 1 "$1" | grep -q '^-- Dump completed'; } ||
        fail "$1 is not a complete dump of Restante's database. Nothing was changed."
}

restore_dump() {
    # No server may start before `db restored` has succeeded, not even after a reboot.
    systemctl daemon-reload
    systemctl disable --now --quiet restante
    hint="The restore has not finished. Fix the error, and run the same command again."
    activate_release
    if [ -n "$(mariadb restante --execute 'SHOW TABLES')" ]; then
        replaced=$(mktemp /var/backups/restante-replaced-XXXXXX.sql)
        unfinished_dump=$replaced
        mariadb-dump --single-transaction --hex-blob restante >"$replaced"
        unfinished_dump=
        echo "Saved the present database as $replaced. Delete it when you no longer need it."
    fi
    # A large event takes up to 22 MiB in a dump, which exceeds the default limit.
    mariadb --execute 'SET GLOBAL max_allowed_packet = GREATEST(@@max_allowed_packet, 67108864)'
    mariadb --execute 'DROP DATABASE restante'
    create_database
    mariadb --max-allowed-packet=64M restante <"$1"
    run_new_release db upgrade
    run_new_release db restored
    hint=
}

create_settings() {
    socket=$(mariadb --skip-column-names --execute 'SELECT @@socket')
    secret_key=$(python3 -c 'import secrets; print(secrets.token_hex(32))')
    install -D -m 600 /dev/stdin "$settings" <<SETTINGS
RESTANTE_DATABASE_URL='mysql://restante@/restante?unix_socket=$socket'
RESTANTE_SECRET_KEY=$secret_key
RESTANTE_PUBLIC_URL=https://$1
RESTANTE_TRUSTED_PROXIES=1
SETTINGS
}

install_server() {
    id restante >/dev/null 2>&1 ||
        useradd --system --home-dir /var/lib/restante --shell /usr/sbin/nologin restante
    if [ -L /var/lib/restante ] && [ -d /var/lib/private/restante ]; then
        # An earlier unit had DynamicUser=yes, whose folder no other process can reach.
        rm /var/lib/restante
        mv /var/lib/private/restante /var/lib/
        chown -R restante: /var/lib/restante
    fi
    install -d -m 700 -o restante -g restante /var/lib/restante /run/restante
    mkdir -p "$releases"
    release=$(mktemp -d "$releases/$(date +%F)-XXXXXX")
    chmod 755 "$release"
    python3 -m venv "$release"
    "$release/bin/pip" install --quiet --require-hashes -r requirements.lock
    "$release/bin/pip" install --quiet --no-deps --no-build-isolation .
    if /opt/restante/bin/python -I -c 'import opentelemetry.exporter.otlp' 2>/dev/null; then
        "$release/bin/pip" install --quiet --no-build-isolation '.[server,otel]'
    fi
    install deploy/systemd/restante /usr/local/bin/
    [ -e /opt/restante/bin ] || activate_release
}

run_new_release() {
    RELEASE_PROGRAM=$release/bin/restante /usr/local/bin/restante "$@"
}

activate_release() {
    # An earlier script installed directly into /opt/restante.
    [ -L /opt/restante/bin ] || rm -rf /opt/restante/bin
    ln -sfn "$release/bin" /opt/restante/bin
    install -m 644 deploy/systemd/restante.service /etc/systemd/system/
}

delete_other_releases() {
    find "$releases" -mindepth 1 -maxdepth 1 ! -path "$release" -exec rm -rf {} +
    rm -rf /opt/restante/lib /opt/restante/lib64 /opt/restante/include /opt/restante/pyvenv.cfg
}

wait_until_ready() {
    check='import http.client, sys
server = http.client.HTTPConnection("127.0.0.1", 8000, timeout=5)
server.request("GET", "/health/ready")
sys.exit(server.getresponse().status != 200)'
    for _ in $(seq 60); do
        python3 -c "$check" 2>/dev/null && return
        sleep 1
    done
    fail "The server did not become ready. See: journalctl -u restante"
}

[ "$(id -u)" = 0 ] || fail "Run this script as root, with sudo."
dump=
if [ "${1:-}" = --restore ]; then
    [ -f "${2:-}" ] || fail "Pass an existing dump, as in: $0 --restore ~/Monday.sql"
    dump=$(realpath "$2")
    check_dump "$dump"
    shift 2
fi
cd "$(dirname "$0")/../.."
umask 022

if [ ! -e "$settings" ]; then
    case "${1:-}" in
        "" | -* | *[!a-z0-9.:-]*)
            fail "Pass the server's host name in lowercase, as in: $0 restante.example.com" ;;
    esac
    create_database ||
        fail "Could not create the database. Start MariaDB, or write $settings for another database."
    create_settings "$1"
elif [ $# -gt 0 ] && ! grep -qE "^RESTANTE_PUBLIC_URL=.?https://$1['\"]?$" "$settings"; then
    fail "$settings has another host name than $1, or none. Set RESTANTE_PUBLIC_URL there."
elif uses_own_database; then
    create_database || fail "Could not create the database. Install MariaDB, and start it."
fi
chmod 600 "$settings"

echo "Installing Restante in /opt/restante."
trap clean_up EXIT
trap 'exit 1' HUP INT TERM
install_server
if [ -n "$dump" ]; then
    restore_dump "$dump"
else
    run_new_release db upgrade
fi
run_new_release doctor
activate_release
systemctl daemon-reload
systemctl enable --quiet restante
systemctl restart restante
if systemctl is-active --quiet restante-maintain; then
    systemctl restart restante-maintain
fi
wait_until_ready
delete_other_releases
echo "Started restante.service. Its settings are in $settings."
