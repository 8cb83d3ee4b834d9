//! epoll and eventfd.

use std::collections::VecDeque;
use std::ffi::{c_int, c_uint};

use libc::epoll_event;

use super::{fail, is_real, simulate};
use crate::kernel::descriptors::{EpollInterest, ObjectKind};
use crate::kernel::mode::is_simulated;
use crate::kernel::scheduler::Wait;
use crate::kernel::threads::block;
use crate::kernel::{MILLISECOND, NEVER, Nanos, with_kernel};

fn open(kind: ObjectKind) -> c_int {
    with_kernel(|kernel| kernel.descriptors.open(kernel.current_host(), kind))
}

#[unsafe(no_mangle)]
extern "C" fn eventfd(count: c_uint, flags: c_int) -> c_int {
    if !is_simulated() {
        return_real!(SYS_eventfd2, count, flags);
    }
    open(ObjectKind::EventFd)
}

#[unsafe(no_mangle)]
extern "C" fn epoll_create1(flags: c_int) -> c_int {
    if !is_simulated() {
        return_real!(SYS_epoll_create1, flags);
    }
    open(ObjectKind::Epoll(VecDeque::new()))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn epoll_ctl(
    epoll: c_int,
    operation: c_int,
    descriptor: c_int,
    event: *mut epoll_event,
) -> c_int {
    if is_real(epoll) {
        return_real!(SYS_epoll_ctl, epoll, operation, descriptor, event);
    }
    // Tokio watches one real socket, for signals. The simulation sends none.
    if is_real(descriptor) {
        return 0;
    }
    // SAFETY: every operation but a removal has a readable event.
    let event = (operation != libc::EPOLL_CTL_DEL).then(|| unsafe { event.read() });
    simulate(|kernel| {
        let epoll = kernel.descriptors.find(epoll)?;
        let object = kernel.descriptors.find(descriptor)?;
        kernel.descriptors.set_interest(object, event.map(|event| EpollInterest { epoll, event }));
        Ok(0)
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn epoll_wait(
    epoll: c_int,
    events: *mut epoll_event,
    count_max: c_int,
    timeout_ms: c_int,
) -> c_int {
    if is_real(epoll) {
        return_real!(SYS_epoll_wait, epoll, events, count_max, timeout_ms);
    }
    let (epoll, now) = match with_kernel(|kernel| (kernel.descriptors.find(epoll), kernel.now)) {
        (Ok(epoll), now) => (epoll, now),
        (Err(error), _) => return fail(error),
    };
    let deadline = Nanos::try_from(timeout_ms).map_or(NEVER, |ms| now + ms * MILLISECOND);
    // A busy runtime only ever polls. It must not keep the turn, or no time would pass.
    let mut may_wait = timeout_ms != 0;
    if !may_wait {
        block(Wait::OnlyDeadline, 0);
    }
    loop {
        let count = with_kernel(|kernel| {
            kernel.wake_pollers();
            let mut count = 0;
            while count < count_max
                && let Some(event) = kernel.descriptors.take_event(epoll, &mut kernel.network)
            {
                // SAFETY: the buffer has room for `count_max` events.
                unsafe { events.add(count as usize).write(event) };
                count += 1;
            }
            count
        });
        if count > 0 || !may_wait {
            return count;
        }
        may_wait = block(Wait::Epoll(epoll), deadline);
    }
}
