"""Reads the public API of Rust crates from their sources, for `scripts/released-api`.

    text ──▶ tokens ──▶ items ──▶ modules ──▶ signatures
                └─ macros ─┘

Nothing is compiled, so all releases are read in seconds. In return, this package does not see
what only the compiler knows, such as whether a type is `Send`.
"""
