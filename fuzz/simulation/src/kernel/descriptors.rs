//! The file descriptors of sockets, epolls and eventfds. An epoll reports only changes, as with
//! `EPOLLET`, because Tokio uses nothing else.

use std::collections::{BTreeMap, VecDeque};
use std::ffi::c_int;

use super::network::{Network, SocketId};
use super::{Errno, Nanos};
use crate::host::Host;

/// Simulated descriptors begin above all real ones. So a call that the simulation does not replace
/// fails, and touches nothing real.
pub(super) const FIRST_DESCRIPTOR: c_int = 1 << 30;

/// The place of an object in `Descriptors::objects`.
pub(super) type ObjectId = usize;

pub(super) enum ObjectKind {
    Socket(SocketId),
    /// Tokio only writes to its eventfd, to end an `epoll_wait`. So there is no counter.
    EventFd,
    /// Has the objects that have changed since they were last reported.
    Epoll(VecDeque<ObjectId>),
}

/// The registration of an object at an epoll.
#[derive(Clone, Copy)]
pub(super) struct EpollInterest {
    pub(super) epoll: ObjectId,
    pub(super) event: libc::epoll_event,
}

struct KernelObject {
    kind: ObjectKind,
    host: Host,
    open_descriptors: usize,
    interest: Option<EpollInterest>,
    /// True while its epoll has it among the changed objects.
    is_queued: bool,
}

#[derive(Default)]
pub(super) struct Descriptors {
    /// By the descriptor, from [`FIRST_DESCRIPTOR`] on. No descriptor is reused.
    table: Vec<Option<ObjectId>>,
    objects: Vec<KernelObject>,
    objects_of_sockets: BTreeMap<SocketId, ObjectId>,
    changed_epolls: Vec<ObjectId>,
}

impl Descriptors {
    pub(super) fn open(&mut self, host: Host, kind: ObjectKind) -> c_int {
        let id = self.objects.len();
        if let ObjectKind::Socket(socket) = kind {
            self.objects_of_sockets.insert(socket, id);
        }
        let object =
            KernelObject { kind, host, open_descriptors: 0, interest: None, is_queued: false };
        self.objects.push(object);
        self.add_descriptor(id)
    }

    pub(super) fn add_descriptor(&mut self, id: ObjectId) -> c_int {
        self.objects[id].open_descriptors += 1;
        self.table.push(Some(id));
        FIRST_DESCRIPTOR + (self.table.len() - 1) as c_int
    }

    pub(super) fn find(&self, descriptor: c_int) -> Result<ObjectId, Errno> {
        let place = descriptor.wrapping_sub(FIRST_DESCRIPTOR) as usize;
        self.table.get(place).copied().flatten().ok_or(Errno(libc::EBADF))
    }

    pub(super) fn find_socket(&self, descriptor: c_int) -> Result<SocketId, Errno> {
        match self.objects[self.find(descriptor)?].kind {
            ObjectKind::Socket(socket) => Ok(socket),
            ObjectKind::EventFd | ObjectKind::Epoll(_) => Err(Errno(libc::ENOTSOCK)),
        }
    }

    pub(super) fn close(
        &mut self,
        descriptor: c_int,
        network: &mut Network,
        now: Nanos,
    ) -> Result<(), Errno> {
        self.find(descriptor)?;
        self.close_place((descriptor - FIRST_DESCRIPTOR) as usize, network, now);
        Ok(())
    }

    /// The eventfd of the host stays open, because Tokio panics if it cannot wake a runtime.
    pub(super) fn close_sockets_of(&mut self, host: Host, network: &mut Network, now: Nanos) {
        for place in 0..self.table.len() {
            let Some(id) = self.table[place] else { continue };
            let object = &self.objects[id];
            if object.host == host && matches!(object.kind, ObjectKind::Socket(_)) {
                self.close_place(place, network, now);
            }
        }
    }

    fn close_place(&mut self, place: usize, network: &mut Network, now: Nanos) {
        let Some(id) = self.table[place].take() else { return };
        let object = &mut self.objects[id];
        object.open_descriptors -= 1;
        if object.open_descriptors > 0 {
            return;
        }
        object.interest = None;
        if let ObjectKind::Socket(socket) = object.kind {
            self.objects_of_sockets.remove(&socket);
            network.close(socket, now);
        }
    }

    /// `None` ends the registration. A new one reports what a socket is ready for already.
    pub(super) fn set_interest(&mut self, id: ObjectId, interest: Option<EpollInterest>) {
        let object = &mut self.objects[id];
        object.interest = interest;
        object.is_queued = false;
        if let ObjectKind::Socket(_) = object.kind {
            self.note_change(id);
        }
    }

    pub(super) fn note_socket_change(&mut self, socket: SocketId) {
        if let Some(&id) = self.objects_of_sockets.get(&socket) {
            self.note_change(id);
        }
    }

    pub(super) fn note_change(&mut self, id: ObjectId) {
        let object = &mut self.objects[id];
        let Some(EpollInterest { epoll, .. }) = object.interest else { return };
        if !std::mem::replace(&mut object.is_queued, true) {
            self.changed_objects(epoll).push_back(id);
            self.changed_epolls.push(epoll);
        }
    }

    pub(super) fn take_changed_epoll(&mut self) -> Option<ObjectId> {
        self.changed_epolls.pop()
    }

    pub(super) fn take_event(
        &mut self,
        epoll: ObjectId,
        network: &mut Network,
    ) -> Option<libc::epoll_event> {
        const ALWAYS_REPORTED: u32 = (libc::EPOLLERR | libc::EPOLLHUP).cast_unsigned();
        loop {
            let id = self.changed_objects(epoll).pop_front()?;
            let object = &mut self.objects[id];
            // The object may have left this epoll since its change.
            let Some(interest) = object.interest.filter(|it| it.epoll == epoll) else { continue };
            object.is_queued = false;
            let readiness = match object.kind {
                ObjectKind::Socket(socket) => network.readiness(socket),
                ObjectKind::EventFd | ObjectKind::Epoll(_) => libc::EPOLLIN.cast_unsigned(),
            };
            let events = readiness & (interest.event.events | ALWAYS_REPORTED);
            if events != 0 {
                return Some(libc::epoll_event { events, ..interest.event });
            }
        }
    }

    fn changed_objects(&mut self, epoll: ObjectId) -> &mut VecDeque<ObjectId> {
        match &mut self.objects[epoll].kind {
            ObjectKind::Epoll(changed) => changed,
            ObjectKind::Socket(_) | ObjectKind::EventFd => panic!("object {epoll} is not an epoll"),
        }
    }
}
