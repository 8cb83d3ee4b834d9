"""Serves the files of a folder through FUSE, read-only, with a delay for each read.

Unlike a delay in the C library, this one also meets the page faults of a mapped file, and spares
what the page cache has.
"""

import ctypes
import errno
import os
import struct
import threading
import time
from pathlib import Path

LOOKUP, FORGET, GETATTR, OPEN, READ, RELEASE, INIT, BATCH_FORGET = 1, 2, 3, 14, 15, 18, 26, 42
REQUEST_HEAD_BYTES = 40
ROOT_NODE = 1
ASYNC_READ = 1
KEEP_CACHE = 2
READ_BYTES_MAX = 128 << 10
# The depth of the disk's queue.
THREADS = 64
DETACH = 2


class SlowDisk:
    """Needs root. The file `files[n]` appears as `n`."""

    def __init__(self, files: list[Path], mount_point: Path, delay_s: float) -> None:
        self.files = [os.open(file, os.O_RDONLY) for file in files]
        self.mount_point = bytes(mount_point)
        self.delay_s = delay_s
        self.read_sizes: list[int] = []
        self.device = os.open("/dev/fuse", os.O_RDWR)
        self.libc = ctypes.CDLL(None, use_errno=True)
        options = f"fd={self.device},rootmode=40000,user_id=0,group_id=0,allow_other".encode()
        if self.libc.mount(b"slow", self.mount_point, b"fuse", os.ST_RDONLY, options):
            raise OSError(ctypes.get_errno(), "cannot mount the slow disk")
        for _ in range(THREADS):
            threading.Thread(target=self.serve, daemon=True).start()

    def unmount(self) -> None:
        self.libc.umount2(self.mount_point, DETACH)

    def serve(self) -> None:
        try:
            while request := os.read(self.device, 2 * READ_BYTES_MAX):
                _, operation, request_id, node = struct.unpack_from("IIQQ", request)
                if operation in (FORGET, BATCH_FORGET):
                    continue
                body = self.answer(operation, node, request[REQUEST_HEAD_BYTES:])
                error = -errno.ENOSYS if body is None else 0
                head = struct.pack("IiQ", 16 + len(body or b""), error, request_id)
                os.writev(self.device, [head, body or b""])
        except OSError:
            # The disk was unmounted.
            return

    def answer(self, operation: int, node: int, arguments: bytes) -> bytes | None:
        if operation == READ:
            _, offset, size = struct.unpack_from("QQI", arguments)
            time.sleep(self.delay_s)
            self.read_sizes.append(size)
            return os.pread(self.files[node - ROOT_NODE - 1], size, offset)
        if operation == INIT:
            limits = (READ_BYTES_MAX, ASYNC_READ, THREADS, THREADS, READ_BYTES_MAX)
            return struct.pack("IIIIHHI40x", 7, 26, *limits)
        if operation == LOOKUP:
            node = ROOT_NODE + 1 + int(arguments.rstrip(b"\0"))
            return struct.pack("QQQQ8x", node, 0, 3600, 3600) + self.describe(node)
        if operation == GETATTR:
            return struct.pack("Q8x", 3600) + self.describe(node)
        if operation == OPEN:
            return struct.pack("QI4x", 0, KEEP_CACHE)
        return b"" if operation == RELEASE else None

    def describe(self, node: int) -> bytes:
        if node == ROOT_NODE:
            return struct.pack("QQ44xII20x", node, 0, 0o40555, 1)
        size = os.fstat(self.files[node - ROOT_NODE - 1]).st_size
        return struct.pack("QQ44xII20x", node, size, 0o100444, 1)
