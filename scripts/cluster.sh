# Functions for scripts that run real processes. They source this file.
#
# Sets `binary` to BINARY, or to a new build with the caller's `profile`. Sets `work` to a temporary
# directory. When the script ends, the directory is removed and all started processes are killed. If
# the script fails, it first prints the end of their error output. LOGS names a directory for all of it.

if [ -z "${BINARY:-}" ]; then
  # Cargo writes the build of its profile `dev` to the directory `debug`.
  cargo build --profile "${profile/debug/dev}" -p switchboard
  BINARY=${CARGO_TARGET_DIR:-target}/$profile/switchboard
fi
binary=$(realpath "$BINARY")
unset SWITCHBOARD_STORE SWITCHBOARD_GATEWAY SWITCHBOARD_OUTPUT
work=$(mktemp -d)
declare -gA pid_of=()

# Prints the panics of each process, and the last lines that it has written to standard error.
print_error_output() {
  local file
  for file in "$work"/*.err; do
    if [ -s "$file" ]; then
      # A backtrace is longer than the lines that are printed below.
      grep -m 3 -A 30 'panicked at' "$file" || true
      echo "--- end of the error output of $(basename "$file" .err):"
      tail -n 40 "$file"
    fi
  done >&2
}

clean_up() {
  local status=$?
  [ ${#pid_of[@]} = 0 ] || kill -9 "${pid_of[@]}" 2>/dev/null || true
  wait 2>/dev/null || true
  [ "$status" = 0 ] || print_error_output
  [ -z "${LOGS:-}" ] || { mkdir -p "$LOGS" && cp "$work"/*.{out,err} "$LOGS"; } || true
  rm -rf "$work"
}
trap clean_up EXIT
trap 'exit 1' INT TERM

fail() {
  echo "$*" >&2
  exit 1
}

# start NAME COMMAND…: starts a process. Its output goes to files with this name. The error output of
# previous processes with this name is kept.
start() {
  local name=$1
  shift
  # Removes the output of the previous process, so that `wait_for` does not find it.
  : >"$work/$name.out"
  "$@" >"$work/$name.out" 2>>"$work/$name.err" &
  pid_of[$name]=$!
}

# wait_for NAME TEXT: waits until the process has printed the text.
wait_for() {
  for _ in $(seq 1200); do
    ! grep -q "$2" "$work/$1.out" || return 0
    kill -0 "${pid_of[$1]}" 2>/dev/null || fail "$1 exited before it printed \`$2\`"
    sleep 0.1
  done
  fail "$1 did not print \`$2\` within two minutes"
}

# retry COMMAND…: repeats a command until it succeeds, for up to two minutes.
retry() {
  local deadline=$((SECONDS + 120))
  until "$@" >"$work/retry.out" 2>&1; do
    [ $SECONDS -lt $deadline ] || fail "\`$*\` keeps failing: $(cat "$work/retry.out")"
    sleep 0.2
  done
}

# use_certificates [FLAG…]: gives all later processes one certificate with all roles. Its CA is in "$work/certs".
use_certificates() {
  "$binary" cert init --dir "$work/certs" >/dev/null
  "$binary" cert issue all --dir "$work/certs" --role node,gateway,chat,operator "$@" >/dev/null
  export SWITCHBOARD_CLUSTER_CA=$work/certs/ca.pem SWITCHBOARD_CLUSTER_CERT=$work/certs/all.pem \
    SWITCHBOARD_CLUSTER_KEY=$work/certs/all.key
}

# stop NAME: stops a process cleanly, as a supervisor does.
stop() {
  kill "${pid_of[$1]}"
  wait "${pid_of[$1]}" || fail "$1 did not stop cleanly"
  unset "pid_of[$1]"
}

# Kills all processes and removes the data of the stores, so that a new cluster can start.
discard_cluster() {
  kill -9 "${pid_of[@]}"
  wait "${pid_of[@]}" || true
  pid_of=()
  rm -rf "$work"/data-*
} 2>/dev/null

# listening NAME LISTENER: prints the address of a listener.
listening() { sed -n "s/^listening $2 //p" "$work/$1.out"; }
address() { listening "store-$1" store-grpc; }

# find_address NAME: gives a server an address in `own_address`, which it keeps for its restarts. The
# port is below those that the system chooses, so no other socket gets it while the server is down.
declare -gA own_address=()
find_address() {
  local port
  while [ -z "${own_address[$1]:-}" ]; do
    port=$((10000 + RANDOM % 20000))
    [[ "${own_address[*]:-}" = *:$port* ]] || grep -qs ":$(printf %04X $port) " /proc/net/tcp{,6} ||
      own_address[$1]=127.0.0.1:$port
  done
}

# start_store NODE: starts a store, which then waits for its cluster. `segment_bytes`, if set, is the
# size of its log segments, and `preload` a library for LD_PRELOAD.
start_store() {
  find_address "store-$1"
  start "store-$1" env ${segment_bytes:+SWITCHBOARD_SEGMENT_BYTES="$segment_bytes"} \
    ${preload:+LD_PRELOAD="$preload"} "$binary" store \
    --node-id "$1" --data "$work/data-$1" --listen "${own_address[store-$1]}" --http 127.0.0.1:0
  wait_for "store-$1" "listening store-http"
}

# start_stores SHARDS: starts a cluster of nodes 1, 2 and 3. Sets `stores`, the value of --store.
start_stores() {
  for node in 1 2 3; do start_store "$node"; done
  init_cluster "$1"
}

# init_cluster SHARDS: like `start_stores`, for nodes that are running.
init_cluster() {
  stores=$(address 1),$(address 2),$(address 3)
  "$binary" cluster init --store "$(address 1)" --shards "$1" \
    --peers "1=$(address 1),2=$(address 2),3=$(address 3)"
  for node in 1 2 3; do wait_for "store-$node" '^ready'; done
}

# Starts a chat and a gateway for `stores`.
start_chat_and_gateway() {
  start chat "$binary" chat --store "$stores" --name chat-1 --listen 127.0.0.1:0 --http 127.0.0.1:0
  # The binary may be release 0.8.0, which ignores this variable, but refuses the flag.
  start gateway env SWITCHBOARD_ACCEPT_ANY_TOKEN=true "$binary" gateway --store "$stores" --name gateway-1 \
    --listen 127.0.0.1:0 --listen-tcp 127.0.0.1:0 --listen-ws 127.0.0.1:0 --http 127.0.0.1:0
  wait_for chat '^ready'
  wait_for gateway '^ready'
}

# install_from_npm DIRECTORY PACKAGE…: does nothing if these packages were the last to be installed.
install_from_npm() {
  local directory=$1
  shift
  ! grep -sqxF "$*" "$directory/from-npm" || return 0
  npm install --loglevel=error --no-audit --no-fund --prefer-offline --prefix "$directory" "$@"
  echo "$*" >"$directory/from-npm"
}

began=$SECONDS
say() { echo "$((SECONDS - began)) s: $*"; }
