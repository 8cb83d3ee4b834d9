//! Threads, futexes, clocks and random numbers.

use std::ffi::{c_int, c_long, c_uint, c_void};
use std::sync::atomic::{AtomicU32, Ordering};

use libc::{clockid_t, pthread_t, timespec};

use super::fail;
use crate::kernel::mode::{ThreadMode, is_simulated};
use crate::kernel::scheduler::Wait;
use crate::kernel::threads::{
    StartRoutine, block, create_real_thread, find_in_libc, start_thread, wait_for_exit,
};
use crate::kernel::{Errno, NEVER, Nanos, SECOND, START_UPTIME, with_kernel};

#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_create(
    handle: *mut pthread_t,
    attributes: *const libc::pthread_attr_t,
    routine: StartRoutine,
    argument: *mut c_void,
) -> c_int {
    if !is_simulated() {
        // SAFETY: the arguments are the caller's.
        return unsafe { create_real_thread(handle, attributes, routine, argument) };
    }
    let host = with_kernel(|kernel| kernel.current_host());
    // SAFETY: the caller wants this routine to run on another thread, and `handle` is writable.
    unsafe { handle.write(start_thread(host, routine, argument)) };
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_join(handle: pthread_t, result: *mut *mut c_void) -> c_int {
    type Join = unsafe extern "C" fn(pthread_t, *mut *mut c_void) -> c_int;
    if is_simulated() {
        wait_for_exit(handle);
    }
    // SAFETY: the type is that of POSIX, and the arguments are the caller's.
    unsafe { find_in_libc::<Join>(c"pthread_join")(handle, result) }
}

/// The standard library insists on a guard page below each stack. glibc does not know of ours.
#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_attr_getguardsize(_: *const c_void, bytes: *mut usize) -> c_int {
    const PAGE_BYTES: usize = 4_096;
    // SAFETY: `bytes` is writable.
    unsafe { bytes.write(PAGE_BYTES) };
    0
}

#[unsafe(no_mangle)]
extern "C" fn sched_yield() -> c_int {
    if !is_simulated() {
        return_real!(SYS_sched_yield);
    }
    block(Wait::OnlyDeadline, 0);
    0
}

/// Each host has one core, whichever machine runs the simulation.
#[unsafe(no_mangle)]
unsafe extern "C" fn sched_getaffinity(_: libc::pid_t, bytes: usize, cores: *mut u8) -> c_int {
    // SAFETY: the set has this size, which is at least that of one word.
    unsafe {
        cores.write_bytes(0, bytes);
        cores.write(1);
    }
    0
}

/// The locks and channels of the standard library, `parking_lot` and Tokio all wait here.
#[unsafe(no_mangle)]
unsafe extern "C" fn syscall(
    number: c_long,
    first: usize,
    second: usize,
    third: usize,
    fourth: usize,
    fifth: usize,
    sixth: usize,
) -> c_long {
    // SAFETY: each branch gives the caller's arguments the types that they have in its system call.
    unsafe {
        match number {
            libc::SYS_futex if is_simulated() => {
                futex(first as *mut u32, second as c_int, third as u32, fourth as *const timespec)
            }
            libc::SYS_getrandom => getrandom(first as *mut u8, second, third as c_uint) as c_long,
            _ => super::call_real_kernel(number, &[first, second, third, fourth, fifth, sixth]),
        }
    }
}

/// # Safety
/// As for the system call. A wake-up may name a word that no longer exists, and has no timeout.
unsafe fn futex(word: *mut u32, operation: c_int, value: u32, timeout: *const timespec) -> c_long {
    let wait = Wait::Futex(word.addr());
    let operation = operation & !libc::FUTEX_PRIVATE_FLAG;
    if operation == libc::FUTEX_WAKE {
        return with_kernel(|kernel| kernel.scheduler.wake(wait, value as usize)) as c_long;
    }
    // SAFETY: a wait has a valid word, and a timeout that is valid or null.
    let (word, timeout) = unsafe { (AtomicU32::from_ptr(word), timeout.as_ref()) };
    let deadline = match operation {
        libc::FUTEX_WAIT => timeout.map_or(NEVER, deadline_after),
        libc::FUTEX_WAIT_BITSET => timeout.map_or(NEVER, deadline_at),
        _ => panic!("the futex operation {operation} is not simulated"),
    };
    if word.load(Ordering::Relaxed) != value {
        return fail(Errno(libc::EAGAIN));
    }
    if block(wait, deadline) { 0 } else { fail(Errno(libc::ETIMEDOUT)) }
}

fn to_nanos(time: &timespec) -> Nanos {
    (time.tv_sec as Nanos).saturating_mul(SECOND).saturating_add(time.tv_nsec as Nanos)
}

fn deadline_after(duration: &timespec) -> Nanos {
    with_kernel(|kernel| kernel.now).saturating_add(to_nanos(duration))
}

/// `time` is a reading of the monotonic clock.
fn deadline_at(time: &timespec) -> Nanos {
    to_nanos(time).saturating_sub(START_UPTIME)
}

#[unsafe(no_mangle)]
extern "C" fn nanosleep(duration: &timespec, remaining: *mut timespec) -> c_int {
    if !is_simulated() {
        return_real!(SYS_nanosleep, std::ptr::from_ref(duration), remaining);
    }
    block(Wait::OnlyDeadline, deadline_after(duration));
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn clock_nanosleep(
    clock: clockid_t,
    flags: c_int,
    time: &timespec,
    remaining: *mut timespec,
) -> c_int {
    type Sleep = unsafe extern "C" fn(clockid_t, c_int, &timespec, *mut timespec) -> c_int;
    if !is_simulated() {
        // SAFETY: the type is that of POSIX, and the arguments are the caller's.
        return unsafe { find_in_libc::<Sleep>(c"clock_nanosleep")(clock, flags, time, remaining) };
    }
    let is_absolute = flags == libc::TIMER_ABSTIME;
    block(Wait::OnlyDeadline, if is_absolute { deadline_at(time) } else { deadline_after(time) });
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: clockid_t, time: *mut timespec) -> c_int {
    if ThreadMode::current() == ThreadMode::Real {
        return_real!(SYS_clock_gettime, clock, time);
    }
    let nanos = with_kernel(|kernel| {
        if is_simulated() {
            kernel.count_clock_read();
        }
        let is_date = matches!(clock, libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE);
        if is_date { kernel.date() } else { START_UPTIME + kernel.now }
    });
    let reading = timespec { tv_sec: (nanos / SECOND) as i64, tv_nsec: (nanos % SECOND) as i64 };
    // SAFETY: `time` is writable.
    unsafe { time.write(reading) };
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(bytes: *mut u8, count: usize, flags: c_uint) -> isize {
    if !is_simulated() {
        return_real!(SYS_getrandom, bytes, count, flags);
    }
    with_kernel(|kernel| {
        for offset in 0..count {
            // SAFETY: the buffer has `count` writable bytes.
            unsafe { bytes.add(offset).write(kernel.random.next() as u8) };
        }
    });
    count.cast_signed()
}
