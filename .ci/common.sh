# What .ci/run and .ci/full share. They source this file in the root of the repository.
# shellcheck shell=bash

export CARGO_TERM_COLOR=never CARGO_INCREMENTAL=0
# The crates outside the workspace are built like those inside it.
export CARGO_PROFILE_DEV_DEBUG=false
target=${CARGO_TARGET_DIR:-target}
# The scripts use the debug build of the tests, and the tools that `install_tools` puts here.
export BINARY=$target/debug/switchboard EXAMPLES=$target/debug/examples
export PYTHON=$PWD/target/ci-python/bin/python
conda_tools=$PWD/target/ci-tools/$(basename "$0")
PATH=$conda_tools/bin:$PATH
# The test command that the README documents.
test_command=$(sed -n '/<!-- test command -->/,/```$/p' README.md | grep '^cargo ')
# The tests of our tools, which that command leaves out.
tool_test_command="$test_command --test simulation_itself --test faults"
# Cargo's options for all code of the workspace, with the optional parts.
# shellcheck disable=SC2034 # The scripts use it.
whole_workspace=(--quiet --workspace --features "switchboard-criterion/peers,switchboard-fuzz/libfuzzer")

# With huge pages in its allocator, rustc needs about a tenth less time.
with_huge_pages() { MALLOC_CONF=thp:always,metadata_thp:always "$@"; }

logs=$(mktemp -d)
declare -A background=()
trap 'kill $(jobs -p) 2>/dev/null || true; rm -rf "$logs"' EXIT

step() { printf '\n== %s (%ss)\n' "$1" "$SECONDS"; }

# beside STEP COMMAND…: begins a step in the background. Tests wait a lot, and such steps use the time
# that they leave. COMMAND may be a function. NICENESS raises the priority from the lowest one.
beside() {
  local name=$1
  shift
  (
    renice -n "${NICENESS:-19}" -p $BASHPID >/dev/null
    "$@"
  ) >"$logs/$name" 2>&1 &
  background[$name]=$!
}

# finish STEP: waits for a step in the background, and prints its output.
finish() {
  local status=0
  wait "${background[$1]}" || status=$?
  step "$1"
  cat "$logs/$1"
  return $status
}

# install_tools DEBIAN PYPI CONDA: each argument is a list of packages.
# shellcheck disable=SC2086 # The lists are split into words.
install_tools() {
  apt-get update -qq
  apt-get install -y -qq python3-venv python3-pip chromium >/dev/null
  apt-get install -y -qq --no-install-recommends $1 >/dev/null
  python3 -m venv target/ci-python
  "$PYTHON" -m pip install --quiet --disable-pip-version-check $2
  micromamba create --quiet --yes --prefix "$conda_tools" --channel conda-forge $3
}

# What the fault campaign needs.
campaign_packages="iproute2 nftables strace e2fsprogs xfsprogs libfaketime vde-switch vde-wirefilter
  haproxy redis-tools"
campaign_python_packages="grpcio grpcio-reflection pyjwt==2.16.0"

# prepare DEBIAN PYPI CONDA: builds the tests, and meanwhile installs the campaign's tools and these.
prepare() {
  beside "tools" install_tools "$campaign_packages $1" "$campaign_python_packages $2" "$3"
  step "build of the tests"
  bash -c "$test_command --no-run --quiet"
  bash -c "$tool_test_command --no-run --quiet"
  finish "tools"
}

# faults OPTION…: runs the fault campaign.
faults() {
  "$target/debug/switchboard-benches" faults --python-gateway "$PYTHON" --report "$logs/faults.html" "$@"
}
