//! Links the program to a fixed address. Some hashers take their seed from the addresses of functions
//! and statics, which the system would otherwise choose anew for each run.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if std::env::var("TARGET").is_ok_and(|target| target == "x86_64-unknown-linux-gnu") {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
}
