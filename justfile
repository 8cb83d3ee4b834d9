# `just verify` is what a change must pass and edits nothing; `just fix` edits.
# Without just, read this as a list of plain commands.

# List the recipes.
default:
    @just --list

# Everything a change must pass.
verify: fmt-check clippy lint doc test

fmt-check:
    cargo fmt --all --check
    cargo fmt --manifest-path client/api/codegen/Cargo.toml --check
    cargo fmt --manifest-path client/web/Cargo.toml --check
    cargo fmt --manifest-path client/web/bindgen/Cargo.toml --check

clippy:
    cargo clippy --workspace --all-targets -- -D warnings

# Check new JavaScript, TypeScript, Python and shell files.
lint:
    scripts/lint

doc:
    RUSTDOCFLAGS="-D warnings" cargo doc --workspace --no-deps --quiet

# The README's test command: just test, just test failover::.
test *args:
    cargo test --workspace --config .cargo/quick-tests.toml {{args}}

# What CI checks first, as root on Debian 12. It installs its tools.
ci:
    .ci/run

# The slow checks of CI: packages, other platforms and languages, fuzzing.
ci-full:
    .ci/full

# Only a nightly toolchain has Miri. It must not be older than `rust-version`.
nightly := "nightly-2026-11-11"

# Check the unsafe code of the values. The skip list of crossbeam breaks Miri's experimental rules for
# aliasing, so the second run leaves them out.
miri:
    rustup toolchain install {{nightly}} --no-self-update --profile minimal --component miri,rust-src
    MIRIFLAGS="-Zmiri-tree-borrows -Zmiri-permissive-provenance -Zmiri-ignore-leaks" \
      cargo +{{nightly}} miri test -p switchboard-engine --lib value::block
    MIRIFLAGS="-Zmiri-disable-stacked-borrows -Zmiri-permissive-provenance -Zmiri-ignore-leaks" \
      cargo +{{nightly}} miri test -p switchboard-engine --lib state::values

# Fuzz the engine: just fuzz --all 600, just fuzz log_recovery 60.
fuzz *args:
    scripts/fuzz {{args}}

# Check licences, sources, duplicate versions and known faults of the crates.
deny:
    cargo deny check

# Check that Rust programs which were written against a release still compile.
compatibility:
    scripts/compatibility

# Keep directories and a backup of a release for the tests: just released-data VERSION BINARY.
released-data version binary:
    scripts/released-data {{version}} {{binary}}

# Pack the libraries into target/package, and build each from its archive.
crates:
    cargo package $(cargo metadata --no-deps --format-version 1 | python3 -c \
        'import json, sys; print(*("-p" + p["name"] for p in json.load(sys.stdin)["packages"] if p["publish"] != []))')

# Build a .deb, a Python wheel, an npm package and the clients into target/packages.
packages:
    packaging/build

# Install, upgrade and remove these packages on clean systems.
test-packages:
    scripts/packages

# Write the Rust code of the protocol after a change of a .proto file.
proto:
    cargo run --quiet --manifest-path client/api/codegen/Cargo.toml

# Build the manual into target/book, and check its links.
book:
    scripts/book

# Write docs/reference after a change of a command, a setting, a route, a metric or an error's reason.
reference:
    UPDATE_REFERENCE=1 cargo test --workspace --lib --test switchboard reference

# Build client/web/dist after a change of client/core or client/web.
web:
    client/web/build

# Two browser tabs write to each other while the server is killed.
test-web:
    scripts/web-chat

# The console in a browser, while shards move and nodes die.
test-console:
    scripts/console

# All clients write to each other. Kotlin and Swift: just test-clients kotlin, just test-clients swift.
test-clients *args:
    scripts/clients {{args}}

# Upgrade a cluster of the last release under load, with splits, drains and a way back.
test-upgrade old_binary:
    scripts/upgrade-under-load {{old_binary}}

# Send twice as many messages as the servers can sustain: just test-overload [--short].
test-overload *args:
    scripts/overload {{args}}

# Run Valkey's own tests against three nodes: just test-valkey [--quick] CHECKOUT.
test-valkey *args:
    scripts/valkey-suite {{args}}

# Format, and apply what the lints suggest.
fix:
    cargo clippy --workspace --all-targets --fix --allow-dirty --allow-staged
    cargo fmt --all
    cargo fmt --manifest-path client/web/Cargo.toml
    scripts/lint --fix

# The whole messenger in one process.
dev *args:
    cargo run --release -p switchboard -- dev {{args}}

# Replay a file of conversations against `dev`: just replay FILE [options of `bench replay`].
replay file *args:
    scripts/replay-dev {{file}} {{args}}

# The whole system from one seed: just simulate [--seed 7] [--seeds 300] [--log info].
simulate *args:
    cargo run --release -p switchboard-simulation -- {{args}}

# Faults under traffic, as root: just faults --list-scenarios, just faults --scenario lost-disk.
faults *args:
    cargo build --release -p switchboard -p switchboard-benches
    "${CARGO_TARGET_DIR:-target}/release/switchboard-benches" faults {{args}}

# Measure Switchboard beside its peers: just report [--only web-traffic,failover] [--quick] [--json FILE] [--plots DIR].
report *args:
    cargo build --release -p switchboard -p switchboard-benches --features switchboard-benches/peers
    "${CARGO_TARGET_DIR:-target}/release/switchboard-benches" report {{args}}

# Single operations beside their peers: just bench [--bench map].
bench *args:
    cargo build --profile dist -p switchboard
    BINARY="$PWD/target/dist/switchboard" cargo bench --profile dist -p switchboard-criterion --features peers {{args}}
