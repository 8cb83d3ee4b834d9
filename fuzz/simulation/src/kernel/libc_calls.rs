//! The functions that take the place of libc's. The linker prefers them, because they are in the
//! program itself. A thread that is not simulated gets the real system call from each.
//!
//! Each function has the contract of its namesake in libc, and its `SAFETY` comments rely on that.
//! Some namesakes take a variable number of arguments. On x86-64, those arrive like fixed ones.

#![allow(unsafe_code)]

/// Makes the real system call, and returns its result from the calling function.
macro_rules! return_real {
    ($number:ident $(, $argument:expr)*) => {{
        let arguments: &[usize] = &[$($argument as usize),*];
        // SAFETY: the arguments are those of the caller of libc's function for this system call.
        return unsafe { $crate::kernel::libc_calls::call_real_kernel(libc::$number, arguments) } as _;
    }};
}

mod files;
mod polling;
mod sockets;
mod waiting;

use std::ffi::{c_int, c_long};

use super::descriptors::FIRST_DESCRIPTOR;
use super::{Errno, Kernel, with_kernel};

/// Makes a system call directly, because a call through libc would return to this module.
///
/// # Safety
/// The arguments must be valid for the system call.
unsafe fn call_real_kernel(number: c_long, given: &[usize]) -> c_long {
    const ERRNO_MAX: c_long = 4_095;
    let mut arguments = [0; 6];
    arguments[..given.len()].copy_from_slice(given);
    let result: c_long;
    // SAFETY: these are the registers that Linux reads and overwrites on x86-64.
    unsafe {
        std::arch::asm!(
            "syscall",
            inlateout("rax") number => result,
            in("rdi") arguments[0],
            in("rsi") arguments[1],
            in("rdx") arguments[2],
            in("r10") arguments[3],
            in("r8") arguments[4],
            in("r9") arguments[5],
            lateout("rcx") _,
            lateout("r11") _,
            options(nostack),
        );
    }
    if (-ERRNO_MAX..0).contains(&result) { fail(Errno(-result as c_int)) } else { result }
}

/// Sets `errno`, and returns -1.
fn fail<T: From<i8>>(Errno(code): Errno) -> T {
    // SAFETY: libc returns the address of this thread's `errno`.
    unsafe { libc::__errno_location().write(code) };
    T::from(-1)
}

/// Runs a call in the simulated kernel, and returns its result as libc does.
fn simulate<T: From<i8>>(call: impl FnOnce(&mut Kernel) -> Result<T, Errno>) -> T {
    with_kernel(call).unwrap_or_else(fail)
}

fn is_real(descriptor: c_int) -> bool {
    descriptor < FIRST_DESCRIPTOR
}
