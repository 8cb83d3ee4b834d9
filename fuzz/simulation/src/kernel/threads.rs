//! Starts the real threads, and passes the turn between them.

#![allow(unsafe_code)]

use std::ffi::{CStr, c_int, c_void};
use std::mem::MaybeUninit;
use std::ptr;
use std::sync::{Arc, Condvar, LazyLock, Mutex, MutexGuard};

use super::heap::map_at;
use super::mode::{ThreadMode, run_unsimulated};
use super::scheduler::{ThreadId, Wait};
use super::{NEVER, Nanos, with_kernel};
use crate::host::Host;

/// Stacks have fixed addresses, because some hashers take their seed from the address of a variable.
const FIRST_STACK_ADDRESS: usize = 0x2000_0000_0000;
const STACK_BYTES: usize = 8 << 20;
/// The gap between two stacks is not mapped, so an overflow ends the process.
const STACK_DISTANCE: usize = 2 * STACK_BYTES;
/// glibc runs the destructors of a thread's keys in up to four rounds.
const LAST_DESTRUCTOR_ROUND: usize = 4;

pub(super) type StartRoutine = unsafe extern "C" fn(*mut c_void) -> *mut c_void;
type ThreadMain = Box<dyn FnOnce() + Send>;

/// By [`ThreadId`]. Only the thread with the turn takes this lock.
static REAL_THREADS: Mutex<Vec<RealThread>> = Mutex::new(Vec::new());

/// Its destructor tells the scheduler that a thread has ended.
static EXIT_KEY: LazyLock<libc::pthread_key_t> = LazyLock::new(|| {
    let mut key = 0;
    // SAFETY: `key` is writable, and the destructor accepts any value.
    let code = unsafe { libc::pthread_key_create(&raw mut key, Some(end_thread)) };
    assert_eq!(code, 0, "cannot create a key for threads");
    key
});

struct RealThread {
    handle: libc::pthread_t,
    turn: Arc<Turn>,
}

/// Lets one thread run. Its methods wait and wake through the real kernel.
#[derive(Default)]
struct Turn {
    is_given: Mutex<bool>,
    given: Condvar,
}

impl Turn {
    fn give(&self) {
        *self.is_given.lock().expect("no holder panics") = true;
        self.given.notify_one();
    }

    fn take(&self) {
        let is_given = self.is_given.lock().expect("no holder panics");
        *self.given.wait_while(is_given, |is_given| !*is_given).expect("no holder panics") = false;
    }
}

struct ThreadStart {
    turn: Arc<Turn>,
    routine: StartRoutine,
    argument: *mut c_void,
}

fn lock_real_threads() -> MutexGuard<'static, Vec<RealThread>> {
    REAL_THREADS.try_lock().expect("only the thread with the turn looks threads up")
}

fn turn_of(thread: ThreadId) -> Arc<Turn> {
    lock_real_threads()[thread.0 as usize].turn.clone()
}

/// The caller's own thread takes no part in the simulation: its stack has a random address.
pub(super) fn run_first_thread(main: ThreadMain) -> ! {
    unsafe extern "C" fn run_main(main: *mut c_void) -> *mut c_void {
        // SAFETY: the argument is the box from below, and only this thread gets it.
        let main = unsafe { Box::from_raw(main.cast::<ThreadMain>()) };
        main();
        unreachable!("the first thread ends the process");
    }
    stay_on_this_core();
    // SAFETY: `run_main` takes this box, whose content is `Send`.
    unsafe { start_thread(Host::Outside, run_main, Box::into_raw(Box::new(main)).cast()) };
    turn_of(ThreadId::default()).give();
    loop {
        std::thread::park();
    }
}

/// Passing the turn is several times faster within one core. New threads inherit the setting.
fn stay_on_this_core() {
    // SAFETY: a set of zeros is valid and empty. The call reads only the set, whose size it is given.
    unsafe {
        let mut cores: libc::cpu_set_t = std::mem::zeroed();
        libc::CPU_SET(libc::sched_getcpu().max(0) as usize, &mut cores);
        libc::sched_setaffinity(0, size_of_val(&cores), &raw const cores);
    }
}

/// Finds libc's own version of a function that this program replaces.
///
/// # Safety
/// `F` must be the type of a pointer to that function.
pub(super) unsafe fn find_in_libc<F: Copy>(name: &CStr) -> F {
    // SAFETY: `name` ends with a zero.
    let function = unsafe { libc::dlsym(libc::RTLD_NEXT, name.as_ptr()) };
    assert!(!function.is_null(), "libc has no {name:?}");
    // SAFETY: the caller vouches for the type.
    unsafe { std::mem::transmute_copy(&function) }
}

/// Starts a thread that waits for its first turn.
///
/// # Safety
/// It must be safe to call `routine` with `argument` once, on another thread.
pub(super) unsafe fn start_thread(
    host: Host,
    routine: StartRoutine,
    argument: *mut c_void,
) -> libc::pthread_t {
    let id = with_kernel(|kernel| kernel.scheduler.add_thread(host));
    let stack = map_at(FIRST_STACK_ADDRESS + id.0 as usize * STACK_DISTANCE, STACK_BYTES);
    let turn = Arc::new(Turn::default());
    let start = Box::into_raw(Box::new(ThreadStart { turn: turn.clone(), routine, argument }));
    let mut handle = 0;
    let mut attributes = MaybeUninit::uninit();
    // SAFETY: the attributes are initialized before their use. The stack belongs to this thread alone
    // and is never unmapped. `run_thread` takes the box.
    let code = run_unsimulated(|| unsafe {
        libc::pthread_attr_init(attributes.as_mut_ptr());
        libc::pthread_attr_setstack(attributes.as_mut_ptr(), stack.cast(), STACK_BYTES);
        create_real_thread(&raw mut handle, attributes.as_ptr(), run_thread, start.cast())
    });
    assert_eq!(code, 0, "cannot start a thread");
    lock_real_threads().push(RealThread { handle, turn });
    handle
}

/// # Safety
/// As for `pthread_create`.
pub(super) unsafe fn create_real_thread(
    handle: *mut libc::pthread_t,
    attributes: *const libc::pthread_attr_t,
    routine: StartRoutine,
    argument: *mut c_void,
) -> c_int {
    type Create = unsafe extern "C" fn(
        *mut libc::pthread_t,
        *const libc::pthread_attr_t,
        StartRoutine,
        *mut c_void,
    ) -> c_int;
    // SAFETY: the type is that of POSIX, and the caller vouches for the arguments.
    unsafe { find_in_libc::<Create>(c"pthread_create")(handle, attributes, routine, argument) }
}

unsafe extern "C" fn run_thread(start: *mut c_void) -> *mut c_void {
    // SAFETY: the argument is the box of `start_thread`, and only this thread gets it.
    let start = unsafe { Box::from_raw(start.cast::<ThreadStart>()) };
    start.turn.take();
    ThreadMode::Simulated.enter();
    request_destructor_round(1);
    // SAFETY: the caller of `start_thread` vouches for this call.
    unsafe { (start.routine)(start.argument) }
}

fn request_destructor_round(round: usize) {
    // SAFETY: the key exists, and its value is never used as a pointer.
    unsafe { libc::pthread_setspecific(*EXIT_KEY, ptr::without_provenance(round)) };
}

/// Gives up the turn only in the last round, because other destructors still use locks and the heap.
extern "C" fn end_thread(round: *mut c_void) {
    if round.addr() < LAST_DESTRUCTOR_ROUND {
        return request_destructor_round(round.addr() + 1);
    }
    let next = with_kernel(|kernel| {
        kernel.scheduler.remove_current();
        kernel.begin_next_turn()
    });
    ThreadMode::Real.enter();
    turn_of(next).give();
}

/// Lets other threads run until the wait ends. Returns false if the deadline has ended it.
pub(super) fn block(wait: Wait, deadline: Nanos) -> bool {
    let (own, next) = with_kernel(|kernel| {
        let own = kernel.scheduler.current_id();
        kernel.scheduler.begin_wait(wait, deadline);
        (own, kernel.begin_next_turn())
    });
    if next != own {
        let own_turn = turn_of(own);
        let next_turn = turn_of(next);
        run_unsimulated(|| {
            next_turn.give();
            own_turn.take();
        });
    }
    with_kernel(|kernel| kernel.scheduler.end_wait())
}

pub(super) fn wait_for_exit(handle: libc::pthread_t) {
    let place = lock_real_threads().iter().position(|thread| thread.handle == handle);
    let id = ThreadId(place.expect("a simulated thread joins only simulated threads") as u64);
    if with_kernel(|kernel| kernel.scheduler.is_alive(id)) {
        block(Wait::Exit(id), NEVER);
    }
}
