//! The *floor*: a server for `redis-benchmark` that pays only for its sockets and syncs.
//!
//! In each turn it reads all ready clients, sends their writes to its followers, syncs them itself,
//! waits for the first follower, and answers. It stores nothing, so every `GET` gets the same value.

use std::fs::{File, OpenOptions};
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use mio::{Events, Interest, Poll, Token};
use rustix::fs::OFlags;
use serde::{Deserialize, Serialize};

use super::server::{PeerProcess, free_addresses};
use super::value_store::VALUE;
use crate::probe;

/// The name of the probe that runs one process of the floor.
pub(crate) const PROBE: &str = "floor";
const BLOCK_BYTES: usize = 4_096;
const WRITE_BYTES_MAX: usize = 4 << 20;
/// The log is a ring, so no write changes the size of its file.
const LOG_BYTES: u64 = 64 << 20;
const LISTENER: Token = Token(usize::MAX);

/// The processes of a floor, with its leader last.
pub(crate) struct FloorServers {
    processes: Vec<PeerProcess>,
    pub(crate) address: SocketAddr,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct FloorRole {
    address: SocketAddr,
    dir: PathBuf,
    /// `None` for a follower.
    followers: Option<Vec<SocketAddr>>,
}

impl FloorServers {
    pub(crate) fn start<const NODES: usize>(dir: &Path) -> Result<Self> {
        let addresses = free_addresses::<NODES>()?;
        let mut processes = Vec::new();
        for (index, address) in addresses.into_iter().enumerate() {
            let followers = (index == NODES - 1).then(|| addresses[..index].to_vec());
            let role = FloorRole { address, dir: dir.join(index.to_string()), followers };
            std::fs::create_dir(&role.dir)?;
            let mut process = PeerProcess::start(&mut probe::command(PROBE, &role)?, &role.dir)?;
            process.wait_listening(address)?;
            processes.push(process);
        }
        Ok(Self { processes, address: addresses[NODES - 1] })
    }

    pub(crate) fn pids(&self) -> Vec<u32> {
        self.processes.iter().map(PeerProcess::pid).collect()
    }
}

/// Serves until the process is stopped.
pub(crate) fn serve(role: &FloorRole) -> Result<()> {
    let mut log = RingLog::create(&role.dir.join("log"))?;
    let listener = TcpListener::bind(role.address)?;
    match &role.followers {
        Some(followers) => lead(listener, &mut log, &mut Followers::connect(followers)?),
        None => listener.incoming().try_for_each(|leader| follow(leader?, &mut log)),
    }
}

/// Syncs what arrives, and answers with the number of bytes that are durable.
fn follow(mut leader: TcpStream, log: &mut RingLog) -> Result<()> {
    leader.set_nodelay(true)?;
    let mut input = vec![0; WRITE_BYTES_MAX];
    let mut durable = 0_u64;
    while let read @ 1.. = leader.read(&mut input)? {
        log.append(&input[..read])?;
        durable += read as u64;
        leader.write_all(&durable.to_le_bytes())?;
    }
    Ok(())
}

fn lead(listener: TcpListener, log: &mut RingLog, followers: &mut Followers) -> Result<()> {
    listener.set_nonblocking(true)?;
    let mut listener = mio::net::TcpListener::from_std(listener);
    let mut poll = Poll::new()?;
    let mut events = Events::with_capacity(1_024);
    poll.registry().register(&mut listener, LISTENER, Interest::READABLE)?;
    let mut clients = Vec::new();
    let mut writes = Vec::new();
    let mut buffer = vec![0; 64 << 10];
    let value_reply = [format!("${}\r\n", VALUE.len()).as_bytes(), &VALUE, b"\r\n"].concat();
    loop {
        poll.poll(&mut events, None)?;
        while events.iter().any(|it| it.token() == LISTENER)
            && let Ok((mut socket, _)) = listener.accept()
        {
            socket.set_nodelay(true)?;
            poll.registry().register(&mut socket, Token(clients.len()), Interest::READABLE)?;
            clients.push(FloorClient { socket, input: Vec::new(), replies: Vec::new() });
        }
        let ready = || events.iter().map(|it| it.token().0).filter(|it| *it != LISTENER.0);
        for index in ready() {
            clients[index].read_commands(&mut buffer, &mut writes, &value_reply);
        }
        if !writes.is_empty() {
            followers.send(&writes)?;
            log.append(&writes)?;
            followers.wait_for_one()?;
            writes.clear();
        }
        for index in ready() {
            let FloorClient { socket, replies, .. } = &mut clients[index];
            socket.write_all(replies)?;
            replies.clear();
        }
    }
}

struct FloorClient {
    socket: mio::net::TcpStream,
    input: Vec<u8>,
    replies: Vec<u8>,
}

impl FloorClient {
    fn read_commands(&mut self, buffer: &mut [u8], writes: &mut Vec<u8>, value_reply: &[u8]) {
        let read = self.socket.read(buffer).unwrap_or(0);
        self.input.extend_from_slice(&buffer[..read]);
        let mut rest = &self.input[..];
        while let Some((name, after)) = split_command(rest) {
            self.replies.extend_from_slice(match name {
                b"GET" => value_reply,
                b"SET" => b"+OK\r\n",
                _ => b"-ERR unknown command\r\n",
            });
            if name == b"SET" {
                writes.extend_from_slice(&rest[..rest.len() - after.len()]);
            }
            rest = after;
        }
        self.input.drain(..self.input.len() - rest.len());
    }
}

/// The name of the first command, and the input after that command. `None` if it is incomplete.
fn split_command(input: &[u8]) -> Option<(&[u8], &[u8])> {
    fn split_length(input: &[u8]) -> Option<(usize, &[u8])> {
        let end = input.iter().position(|byte| *byte == b'\n')?;
        let digits = input.get(1..end.checked_sub(1)?)?.iter();
        Some((digits.fold(0, |sum, it| sum * 10 + usize::from(it & 15)), &input[end + 1..]))
    }
    let (words, mut rest) = split_length(input)?;
    let mut name = None;
    for _ in 0..words {
        let (length, word) = split_length(rest)?;
        rest = word.get(length + 2..)?;
        name.get_or_insert(&word[..length]);
    }
    Some((name?, rest))
}

struct Followers {
    poll: Poll,
    sockets: Vec<mio::net::TcpStream>,
    sent_bytes: u64,
}

impl Followers {
    fn connect(addresses: &[SocketAddr]) -> Result<Self> {
        let poll = Poll::new()?;
        let mut sockets = Vec::new();
        for address in addresses {
            // The socket blocks. It is read only when it has something.
            let mut socket = mio::net::TcpStream::from_std(TcpStream::connect(address)?);
            socket.set_nodelay(true)?;
            poll.registry().register(&mut socket, Token(sockets.len()), Interest::READABLE)?;
            sockets.push(socket);
        }
        Ok(Self { poll, sockets, sent_bytes: 0 })
    }

    fn send(&mut self, writes: &[u8]) -> Result<()> {
        self.sent_bytes += writes.len() as u64;
        Ok(self.sockets.iter_mut().try_for_each(|socket| socket.write_all(writes))?)
    }

    fn wait_for_one(&mut self) -> Result<()> {
        let mut events = Events::with_capacity(8);
        let mut answers = [0; 4_096];
        let mut has_majority = self.sockets.is_empty();
        while !has_majority {
            self.poll.poll(&mut events, None)?;
            for event in &events {
                let read = self.sockets[event.token().0].read(&mut answers)?;
                let durable = answers[..read].last_chunk().context("a follower has ended")?;
                has_majority |= u64::from_le_bytes(*durable) == self.sent_bytes;
            }
        }
        Ok(())
    }
}

struct RingLog {
    file: File,
    end: u64,
    buffer: Vec<u8>,
}

impl RingLog {
    /// Writes past the page cache, if the file system can.
    fn create(path: &Path) -> Result<Self> {
        std::fs::write(path, vec![0; LOG_BYTES as usize])?;
        File::open(path)?.sync_all()?;
        let open = |flags: OFlags| {
            OpenOptions::new().write(true).custom_flags(flags.bits().cast_signed()).open(path)
        };
        #[cfg(target_os = "linux")]
        let direct = open(OFlags::DSYNC | OFlags::DIRECT);
        #[cfg(not(target_os = "linux"))]
        let direct = open(OFlags::DSYNC);
        let file = match direct {
            Err(error) if error.kind() == ErrorKind::InvalidInput => open(OFlags::DSYNC)?,
            file => file?,
        };
        Ok(Self { file, end: 0, buffer: vec![0; WRITE_BYTES_MAX + BLOCK_BYTES] })
    }

    fn append(&mut self, bytes: &[u8]) -> Result<()> {
        ensure!(bytes.len() <= WRITE_BYTES_MAX, "one turn has read {} bytes", bytes.len());
        let start = self.buffer.as_ptr().align_offset(BLOCK_BYTES);
        let blocks = &mut self.buffer[start..][..bytes.len().next_multiple_of(BLOCK_BYTES)];
        blocks[..bytes.len()].copy_from_slice(bytes);
        if self.end + blocks.len() as u64 > LOG_BYTES {
            self.end = 0;
        }
        self.file.write_all_at(blocks, self.end)?;
        self.end += blocks.len() as u64;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_is_split_off_only_when_it_is_complete() {
        let command = b"*2\r\n$3\r\nGET\r\n$10\r\nkey\r\n12345\r\n*1";
        assert_eq!(split_command(command), Some((&b"GET"[..], &b"*1"[..])));
        assert!((0..command.len() - 2).all(|end| split_command(&command[..end]).is_none()));
    }
}
