#!/bin/bash
# Rehearses a move from etcd to kvdb and back, with one member on one Linux machine.  The
# programs keep their settings throughout.  Run the steps in an empty directory:
#
#   rehearse-etcd-move.sh start      starts an etcd with one key
#   rehearse-etcd-move.sh to-kvdb    moves its data to kvdb
#   rehearse-etcd-move.sh to-etcd    moves the data back
#   rehearse-etcd-move.sh stop       stops what still runs
#
# With several members, run each line of a move on all machines before the next line, and
# restore the same snapshot everywhere.  See docs/guides/etcd.md.
set -euo pipefail
umask 077  # snapshots and listings contain every value
export ETCDCTL_API=3
unset ETCDCTL_ENDPOINTS  # etcdctl refuses --endpoints beside it

# Programs know only the port CLIENTS.  During a move, the old cluster listens on OLD and
# the new one on NEW, so that no program can write to either.  The defaults avoid the
# ports of a real etcd or kvdb on this machine.
: "${CLIENTS:=2579}" "${OLD:=2679}" "${NEW:=2779}"
: "${ETCD_PEER_PORT:=2580}" "${KVDB_PEER_PORT:=2581}"
etcd_peer=http://127.0.0.1:$ETCD_PEER_PORT
kvdb_peer=http://127.0.0.1:$KVDB_PEER_PORT
unset ETCD_PEER_PORT KVDB_PEER_PORT  # or the servers would take them for options

fail() { echo "$1" >&2; exit 1; }
ctl() { etcdctl --endpoints "127.0.0.1:$1" "${@:2}"; }
revision() { ctl "$1" get x -w fields | awk '$1 == "\"Revision\"" { print $3 }'; }

# These functions stand in for your service manager.  A server is "etcd" or "kvdb".

is_running() { [ -e "$1.pid" ] && grep -qs . "/proc/$(cat "$1.pid")/cmdline"; }

launch() {  # SERVER PORT OPTION...
    if is_running "$1"; then fail "$1 is already running."; fi
    "$1" "${@:3}" >>"$1.log" 2>&1 &
    echo $! >"$1.pid"
    local deadline=$((SECONDS + 120)) error
    until error=$(ctl "$2" --command-timeout 1s get x 2>&1); do
        is_running "$1" || fail "$1 has not started: see $1.log."
        [ $SECONDS -lt $deadline ] || fail "$1 does not serve after two minutes: $error"
        sleep 0.1
    done
}

start_etcd() {  # DIRECTORY PORT
    launch etcd "$2" --data-dir "$1" \
        --listen-client-urls "http://127.0.0.1:$2" --advertise-client-urls "http://127.0.0.1:$2" \
        --listen-peer-urls "$etcd_peer" --initial-advertise-peer-urls "$etcd_peer" \
        --initial-cluster "default=$etcd_peer"
}

start_kvdb() {  # DIRECTORY PORT
    launch kvdb "$2" --data-dir "$1" --port "$2" --id 1 --cluster "$kvdb_peer" --history 0
}

stop() {  # SERVER
    if is_running "$1"; then kill "$(cat "$1.pid")"; fi
    while is_running "$1"; do sleep 0.1; done
    rm -f "$1.pid"
}

# Ends the script unless the new cluster has all data of the old one.  It reads both at
# the new cluster's revision, because leases go on expiring in the old one.
compare() {  # LAST_REVISION
    local at
    at=$(revision "$NEW")
    [ "$at" -ge "$1" ] || fail "The snapshot ends at revision $at, before $1."
    ctl "$OLD" --command-timeout 10m get "" --prefix --rev "$at" -w fields >old.txt
    ctl "$NEW" --command-timeout 10m get "" --prefix --rev "$at" -w fields >new.txt
    cmp <(tail -n +5 old.txt) <(tail -n +5 new.txt)  # four lines name the cluster
    rm old.txt new.txt
    echo "equal at revision $at"
}

to_kvdb() {
    stop etcd
    start_etcd etcd-data "$OLD"
    last=$(revision "$OLD")
    ctl "$OLD" snapshot save etcd.db
    kvdbctl snapshot restore etcd.db --data-dir kvdb-data --id 1 --cluster "$kvdb_peer" \
        --revision-step 0
    start_kvdb kvdb-data "$NEW"
    compare "$last"

    stop kvdb
    start_kvdb kvdb-data "$CLIENTS"
    stop etcd
    ctl "$CLIENTS" get colour --print-value-only
}

to_etcd() {
    stop kvdb
    start_kvdb kvdb-data "$OLD"
    last=$(revision "$OLD")
    ctl "$OLD" snapshot save kvdb.db
    # etcd 3.4 has no etcdutl.
    "$(command -v etcdutl || echo etcdctl)" snapshot restore kvdb.db --data-dir etcd-data-2 \
        --name default --initial-advertise-peer-urls "$etcd_peer" \
        --initial-cluster "default=$etcd_peer"
    start_etcd etcd-data-2 "$NEW"
    compare "$last"

    # In a real move, check the users now, as "Move back to etcd" in the guide says.
    stop etcd
    start_etcd etcd-data-2 "$CLIENTS"
    stop kvdb
    ctl "$CLIENTS" get colour --print-value-only
}

case ${1-} in
    start) start_etcd etcd-data "$CLIENTS"; ctl "$CLIENTS" put colour red;;
    to-kvdb) is_running etcd || fail "Run the step start first."; to_kvdb;;
    to-etcd) is_running kvdb || fail "Run the step to-kvdb first."; to_etcd;;
    stop) stop etcd; stop kvdb;;
    *) fail "Usage: $0 start | to-kvdb | to-etcd | stop";;
esac
