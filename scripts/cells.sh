# shellcheck shell=bash
# Functions for scripts that measure cells under the traffic of devices. They source this file.
#
# BINARY and BENCHES name `switchboard` and `switchboard-benches`; the default is a release build.
# LOGS names a directory that gets the output of all processes and the latency of each message.

export LC_ALL=C
profile=release
if [ -z "${BENCHES:-}" ]; then
  cargo build --release -p switchboard -p switchboard-benches
  BENCHES=${CARGO_TARGET_DIR:-target}/$profile/switchboard-benches
  BINARY=${BINARY:-${BENCHES%-benches}}
fi
# shellcheck source=scripts/cluster.sh
. scripts/cluster.sh
declare -gA stores_of=() gateway_of=()

# start_cell_stores CELL SHARDS: starts a cluster of three nodes.
start_cell_stores() {
  local cell=$1 node addresses=() peers=()
  for node in 1 2 3; do
    start "store-$cell$node" "$binary" store --node-id $node --data "$work/data-$cell$node" \
      --listen 127.0.0.1:0 --http 127.0.0.1:0
    wait_for "store-$cell$node" "listening store-http"
    addresses+=("$(address "$cell$node")")
    peers+=("$node=${addresses[-1]}")
  done
  stores_of[$cell]=$(IFS=, && echo "${addresses[*]}")
  retry "$binary" cluster init --store "${addresses[0]}" --shards "$2" \
    --peers "$(IFS=, && echo "${peers[*]}")"
  for node in 1 2 3; do wait_for "store-$cell$node" '^ready'; done
}

# start_cell_gateway CELL: starts a gateway with its chat.
start_cell_gateway() {
  start "gateway-$1" "$binary" gateway --store "${stores_of[$1]}" --name "gateway-$1" \
    --with-chat --chat-port 0 --listen 127.0.0.1:0 --listen-tcp 127.0.0.1:0 --listen-ws 127.0.0.1:0 \
    --http 127.0.0.1:0 --accept-any-token
  wait_for "gateway-$1" '^ready'
  # shellcheck disable=SC2034 # for the caller
  gateway_of[$1]=tcp://$(listening "gateway-$1" gateway-tcp)
}

# start_traffic GATEWAYS RATE: returns after a warm-up.
start_traffic() {
  start traffic "$BENCHES" shard-traffic --gateway "$1" --rate "$2" --latencies "$work/latencies.out"
  sleep 10
}

# Fails unless all messages arrive once and in order.
stop_traffic() {
  stop traffic
  cat "$work/traffic.out"
}

declare -gA start_of=() end_of=()
# phase NAME COMMAND…: runs a command, and notes its time for `messages_of`.
phase() {
  say "$1"
  start_of[$1]=$EPOCHREALTIME
  "${@:2}"
  end_of[$1]=$EPOCHREALTIME
  echo "${start_of[$1]} ${end_of[$1]} $1" >>"$work/phases.out"
}

# messages_of PHASE: prints sender, recipient, time and latency of the messages written in a phase.
messages_of() {
  awk -v start="${start_of[$1]}" -v end="${end_of[$1]}" '$3 >= start && $3 < end' "$work/latencies.out"
}

# Reads numbers, and prints their count, p50, p99 and maximum. Fails without any.
percentiles() {
  sort -g | awk '{ sorted[NR] = $1 }
    END {
      if (!NR) { print "a phase has no messages" >"/dev/stderr"; exit 1 }
      printf "%d %.1f %.1f %.1f\n", NR, sorted[int(NR * 0.5) + 1], sorted[int(NR * 0.99) + 1], sorted[NR]
    }'
}

table_row() {
  printf '| %s ' "$@"
  echo '|'
}
