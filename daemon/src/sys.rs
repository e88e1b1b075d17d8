// SPDX-License-Identifier: MIT OR Apache-2.0

//! System calls that no crate wraps. All unsafe code of the daemon is in this module.
#![allow(unsafe_code)]

use std::arch::asm;
use std::ffi::{CString, c_int, c_long};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::sync::atomic::{AtomicBool, Ordering};

use aya::maps::{MapInfo, MapType};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// TCP option (since Linux 6.15): maximum retransmission timeout in milliseconds.
const TCP_RTO_MAX_MS: c_int = 44;
/// `clone3` flag: the child starts with default signal handlers. The constants in `libc` have too few bits.
const CLONE_CLEAR_SIGHAND: u64 = 0x1_0000_0000;
/// `clone3` flag: the child starts in another cgroup.
const CLONE_INTO_CGROUP: u64 = 0x2_0000_0000;

/// Size of the stack on which the child of [`spawn_as`] makes its few system calls.
const STUB_STACK_BYTES: usize = 16 * 1024;

/// `unshare` flag for a new time namespace. `libc` does not define it for this target.
const CLONE_NEWTIME: c_int = 0x80;

/// Argument of `clone3`.
#[repr(C)]
#[derive(Default)]
struct CloneArgs {
    flags: u64,
    pidfd: u64,
    child_tid: u64,
    parent_tid: u64,
    exit_signal: u64,
    stack: u64,
    stack_size: u64,
    tls: u64,
    set_tid: u64,
    set_tid_size: u64,
    cgroup: u64,
}

fn check(result: c_long) -> io::Result<c_long> {
    if result < 0 {
        Err(io::Error::last_os_error())
    } else {
        Ok(result)
    }
}

/// Keeps each page of the present mappings in memory from its first use.
pub fn lock_used_pages() -> io::Result<()> {
    // SAFETY: It takes no pointer, and changes no contents.
    check(unsafe { libc::mlockall(libc::MCL_CURRENT | libc::MCL_ONFAULT) }.into()).map(drop)
}

/// Lets no heap keep more than 8 MiB at its end. By itself, glibc keeps twice the largest block that was ever freed, and
/// [`release_free_memory`] does not reach the ends of the threads' heaps.
pub fn limit_free_memory() {
    // SAFETY: They take no pointer, and lock the heap.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, 4 << 20);
        libc::mallopt(libc::M_TRIM_THRESHOLD, 8 << 20);
    }
}

/// Returns the free pages of the heap to the kernel.
pub fn release_free_memory() {
    // SAFETY: It takes no pointer, and locks the heap.
    unsafe { libc::malloc_trim(0) };
}

/// Gives a socket room for `bytes` that its other end has not read yet. What it sends beyond that is refused, and waits for
/// nobody.
///
/// # Errors
/// `EBADF`, `ENOTSOCK` when there is no such socket.
pub fn never_wait(socket: RawFd, bytes: c_int) -> io::Result<()> {
    let length = libc::socklen_t::try_from(size_of::<c_int>()).map_err(io::Error::other)?;
    let room = (&raw const bytes).cast();
    // SAFETY: the pointer and the length describe `bytes`. The other calls touch no memory, whatever the number of the socket.
    unsafe {
        // Only root may pass the limit of the system. Others keep what they have.
        libc::setsockopt(socket, libc::SOL_SOCKET, libc::SO_SNDBUFFORCE, room, length);
        let flags = libc::fcntl(socket, libc::F_GETFL);
        check(flags.into())?;
        check(libc::fcntl(socket, libc::F_SETFL, flags | libc::O_NONBLOCK).into())?;
    }
    Ok(())
}

/// Limits the time after which TCP sends a lost segment again. So a link that was interrupted for some seconds
/// continues at once when the network works again. Kernels before 6.15 return `ENOPROTOOPT`.
///
/// # Errors
/// Errors of `setsockopt`.
pub fn set_rto_max(socket: impl AsFd, ms: u32) -> io::Result<()> {
    let length = libc::socklen_t::try_from(size_of::<u32>()).map_err(io::Error::other)?;
    // SAFETY: the pointer and the length describe `ms`, which outlives the call.
    let result = unsafe {
        libc::setsockopt(
            socket.as_fd().as_raw_fd(),
            libc::IPPROTO_TCP,
            TCP_RTO_MAX_MS,
            (&raw const ms).cast(),
            length,
        )
    };
    check(c_long::from(result)).map(drop)
}

/// Maximum number of groups of a user: `NGROUPS_MAX`.
const MAX_GROUPS: usize = 65_536;

/// The supplementary groups of the process that made the connection.
///
/// # Errors
/// Errors of `getsockopt`.
pub fn peer_groups(socket: impl AsFd) -> io::Result<Vec<u32>> {
    let mut groups = vec![0u32; 64];
    loop {
        let bytes = groups.len() * size_of::<u32>();
        let mut length = libc::socklen_t::try_from(bytes).map_err(io::Error::other)?;
        // SAFETY: the pointer and the length describe the vector, which outlives the call.
        let result = unsafe {
            libc::getsockopt(
                socket.as_fd().as_raw_fd(),
                libc::SOL_SOCKET,
                libc::SO_PEERGROUPS,
                groups.as_mut_ptr().cast(),
                &raw mut length,
            )
        };
        let count = usize::try_from(length).map_err(io::Error::other)? / size_of::<u32>();
        match check(c_long::from(result)) {
            Ok(_) => {
                groups.truncate(count);
                return Ok(groups);
            }
            // The kernel has set `length` to the size that it needs.
            Err(e)
                if e.raw_os_error() == Some(libc::ERANGE)
                    && (groups.len() + 1..=MAX_GROUPS).contains(&count) =>
            {
                groups.resize(count, 0);
            }
            Err(e) => return Err(e),
        }
    }
}

/// A file descriptor that refers to a process, even if its PID is reused. It becomes readable when the process has
/// ended.
pub type Pidfd = AsyncFd<OwnedFd>;

/// Opens a [`Pidfd`] for the process `pid`.
///
/// # Errors
/// `ESRCH` when there is no such process.
pub fn pidfd(pid: u32) -> io::Result<Pidfd> {
    readable(Watched::open(pid)?.0)
}

/// Lets tasks wait until a descriptor is readable.
///
/// # Errors
/// Those of epoll.
pub fn readable(fd: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
    // SAFETY: an `OwnedFd` always refers to the same descriptor, which stays open as long as it
    // lives.
    Ok(unsafe { AsyncFd::register_with_interest(fd, Interest::READABLE) }?)
}

/// Opens the file that the process of `pidfd` has with the descriptor `fd`.
///
/// # Errors
/// Errors of `pidfd_getfd`.
pub fn file_of(pidfd: &Pidfd, fd: u32) -> io::Result<OwnedFd> {
    let flags = PidfdGetfdFlags::empty();
    Ok(pidfd_getfd(pidfd, fd.cast_signed(), flags)?)
}

/// EAX to EDX as CPUID fills them for a leaf and a subleaf, without features that the kernel has not enabled.
pub fn cpuid(leaf: u32, subleaf: u32) -> [u32; 4] {
    let r = std::arch::x86_64::__cpuid_count(leaf, subleaf);
    let mut ebx = r.ebx;
    // SAFETY: no preconditions.
    let enabled = unsafe { libc::getauxval(libc::AT_HWCAP2) };
    // The instructions for the FS and GS bases (HWCAP2_FSGSBASE).
    if (leaf, subleaf) == (7, 0) && enabled & 2 == 0 {
        ebx &= !1;
    }
    [r.eax, ebx, r.ecx, r.edx]
}

/// The parts of the processor state that the kernel saves for programs: the register XCR0. 0 if there is no XSAVE.
pub fn xfeatures() -> u64 {
    #[target_feature(enable = "xsave")]
    fn xcr0() -> u64 {
        // SAFETY: register 0 exists on every processor that has the instruction.
        unsafe { std::arch::x86_64::_xgetbv(0) }
    }
    if std::arch::is_x86_feature_detected!("xsave") {
        // SAFETY: the processor has the instruction, and the kernel has enabled it for programs.
        unsafe { xcr0() }
    } else {
        0
    }
}

/// The credentials with which files are opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileUser {
    /// User ID for file accesses.
    pub uid: u32,
    /// Group ID for file accesses.
    pub gid: u32,
    /// Supplementary groups.
    pub groups: Vec<u32>,
}

impl FileUser {
    /// A user who has only the group `nogroup`.
    pub fn without_groups(uid: u32) -> Self {
        let (gid, groups) = (ssi::image::NO_GROUP, Vec::new());
        Self { uid, gid, groups }
    }
}

/// Whether this process executes the functions that the daemon names. Offsets of functions count from its address.
static ACCEPTS_FUNCTIONS: AtomicBool = AtomicBool::new(false);

/// Has the kernel kill a process when the last writer of a pipe closes it, or writes to it. `reader` must stay open.
///
/// # Errors
/// Errors of `fcntl`.
pub fn kill_at_end_of(reader: &impl AsFd, pid: u32) -> io::Result<()> {
    const F_SETSIG: c_int = 10;
    let settings = [
        (libc::F_SETOWN, pid.cast_signed()),
        (F_SETSIG, libc::SIGKILL),
        (libc::F_SETFL, libc::O_ASYNC),
    ];
    settings.into_iter().try_for_each(|(command, value)| {
        // SAFETY: these commands take a number.
        check(unsafe { libc::fcntl(reader.as_fd().as_raw_fd(), command, value) }.into()).map(drop)
    })
}

/// Closes what the daemon has inherited, and makes [`Function::at`] work. Only a worker calls this, before it opens anything: all its
/// input comes from the daemon, which runs the same executable.
pub(crate) fn begin_worker() {
    // SAFETY: nothing in this process owns one of these descriptors yet.
    unsafe { libc::syscall(libc::SYS_close_range, 3, u32::MAX, 0) };
    ACCEPTS_FUNCTIONS.store(true, Ordering::Relaxed);
}

/// A pointer to a function, which another process of this executable finds by its offset.
pub(crate) trait Function: Sized {
    fn offset(self) -> usize;

    /// The function of this type that has this offset in the daemon. `None` outside a worker.
    fn at(offset: usize) -> Option<Self>;
}

macro_rules! functions {
    ($(<$($generic:ident),*> $type:ty;)*) => {$(
        impl<$($generic),*> Function for $type {
            fn offset(self) -> usize {
                (self as *const ()).addr().wrapping_sub((&raw const ACCEPTS_FUNCTIONS).addr())
            }

            fn at(offset: usize) -> Option<Self> {
                let code = std::ptr::with_exposed_provenance::<()>((&raw const ACCEPTS_FUNCTIONS).addr().wrapping_add(offset));
                // SAFETY: in a worker, the offset is that of a function of this type. The executable is loaded as a whole, so the
                // function has the same distance from the static in each of its processes.
                ACCEPTS_FUNCTIONS.load(Ordering::Relaxed).then(|| unsafe { std::mem::transmute::<*const (), Self>(code) })
            }
        }
    )*};
}
functions! {
    <A, R> fn(A) -> R;
    <T, A, R> fn(&mut T, A) -> R;
}

/// The executable of the unit tests has no `main` of its own that could become a worker.
#[cfg(test)]
#[used]
#[unsafe(link_section = ".init_array")]
static BEFORE_TESTS: extern "C" fn() = tests::enter_worker;

/// The process that used this semaphore last, if there is such a semaphore.
pub fn last_user_of_semaphore(set: i32, number: i32) -> Option<u32> {
    // SAFETY: this command has only numbers as arguments.
    u32::try_from(unsafe { libc::semctl(set, number, libc::GETPID) }).ok()
}

/// Where a program starts. What is not said is as for the daemon.
#[derive(Clone, Copy, Debug, Default)]
pub struct Within<'a> {
    /// The directory of its cgroup.
    pub cgroup: Option<BorrowedFd<'a>>,
    /// The namespace with its mounts.
    pub mounts: Option<BorrowedFd<'a>>,
    /// The namespace with its network.
    pub network: Option<BorrowedFd<'a>>,
}

/// Starts a program as process `pid`. `exe` is a memfd with the program, `device` its only open file, with descriptor
/// 0, and `argument` its only argument. The program gets its own session and its own time namespace. `clocks` contains
/// the offsets of that namespace in the format of `/proc/PID/timens_offsets`. The process is a child of the daemon,
/// which receives SIGCHLD when it ends. Where it starts is said by `within`.
///
/// # Errors
/// Errors of `clone3`: `EEXIST` when the PID is taken, `EPERM` without `CAP_CHECKPOINT_RESTORE`, `EAGAIN` when the
/// cgroup has as many processes as it may have, `ENODEV` when it was removed. If the program cannot be started, the
/// child exits with status 127.
pub fn spawn_as(
    pid: u32,
    exe: BorrowedFd<'_>,
    device: BorrowedFd<'_>,
    name: &str,
    argument: &str,
    clocks: &str,
    within: Within<'_>,
) -> io::Result<()> {
    // Everything that the child needs is prepared here, because between clone and exec it may only
    // make system calls.
    let name = CString::new(name)?;
    let argument = CString::new(argument)?;
    let argv = [name.as_ptr(), argument.as_ptr(), std::ptr::null()];
    let envp = [std::ptr::null::<libc::c_char>()];
    let set_tid = [pid.cast_signed()];
    let mut stack = vec![0_u128; STUB_STACK_BYTES / size_of::<u128>()];
    let into_cgroup = within.cgroup.map_or(0, |_| CLONE_INTO_CGROUP);
    let arguments = CloneArgs {
        flags: u64::from((libc::CLONE_VM | libc::CLONE_VFORK).cast_unsigned())
            | CLONE_CLEAR_SIGHAND
            | into_cgroup,
        exit_signal: u64::from(libc::SIGCHLD.cast_unsigned()),
        stack: stack.as_mut_ptr() as u64,
        stack_size: STUB_STACK_BYTES as u64,
        set_tid: set_tid.as_ptr() as u64,
        set_tid_size: 1,
        cgroup: within
            .cgroup
            .map_or(0, |c| u64::from(c.as_raw_fd().cast_unsigned())),
        ..CloneArgs::default()
    };
    let child = Child {
        exe: exe.as_raw_fd(),
        device: device.as_raw_fd(),
        argv: argv.as_ptr(),
        envp: envp.as_ptr(),
        clocks: clocks.as_bytes(),
        mounts: within.mounts.map_or(NO_FILE, |m| m.as_raw_fd()),
        network: within.network.map_or(NO_FILE, |n| n.as_raw_fd()),
    };
    let result: i64;
    // SAFETY: this works like vfork. The child shares the memory of this process, but has its own
    // stack, and this thread waits until the child has called exec. All pointers are valid until
    // then. The child finds 0 in rax and calls `become_stub`, which makes only system calls and
    // never returns.
    unsafe {
        asm!(
            "syscall",
            "test rax, rax",
            "jnz 2f",
            "xor ebp, ebp",
            "mov rdi, r12",
            "call r13",
            "ud2",
            "2:",
            inlateout("rax") libc::SYS_clone3 => result,
            in("rdi") &raw const arguments,
            in("rsi") size_of::<CloneArgs>(),
            in("r12") &raw const child,
            in("r13") become_stub as unsafe extern "C" fn(&Child<'_>) -> !,
            lateout("rcx") _,
            lateout("r11") _,
        );
    }
    match i32::try_from(result) {
        Ok(error @ ..0) => Err(io::Error::from_raw_os_error(-error)),
        _ => Ok(()),
    }
}

/// No descriptor.
const NO_FILE: RawFd = -1;

/// Data for the child of [`spawn_as`]. The arrays end with a null pointer, and the strings with a zero byte.
struct Child<'a> {
    exe: RawFd,
    device: RawFd,
    argv: *const *const libc::c_char,
    envp: *const *const libc::c_char,
    clocks: &'a [u8],
    mounts: RawFd,
    network: RawFd,
}

/// Runs in the child of [`spawn_as`] until it calls exec.
///
/// # Safety
/// Must be called only in a new child of [`spawn_as`].
unsafe extern "C" fn become_stub(child: &Child<'_>) -> ! {
    let Child {
        exe,
        device,
        argv,
        envp,
        clocks,
        mounts,
        network,
    } = *child;
    let nothing: u64 = 0;
    // SAFETY: these are plain system calls with numbers and with memory of `child`. `close_range`
    // only marks the files to be closed by exec, so `exe` stays open until then.
    unsafe {
        libc::syscall(libc::SYS_setsid);
        libc::syscall(libc::SYS_setpriority, libc::PRIO_PROCESS, 0, 0);
        // The process enters the new namespace with exec. Its offsets can be set until then.
        let timed = libc::syscall(libc::SYS_unshare, CLONE_NEWTIME) == 0;
        let offsets = libc::syscall(
            libc::SYS_openat,
            libc::AT_FDCWD,
            c"/proc/self/timens_offsets".as_ptr(),
            libc::O_WRONLY | libc::O_CLOEXEC,
        );
        let timed = timed
            && libc::syscall(libc::SYS_write, offsets, clocks.as_ptr(), clocks.len())
                == clocks.len().cast_signed() as c_long;
        libc::syscall(
            libc::SYS_rt_sigprocmask,
            libc::SIG_SETMASK,
            &raw const nothing,
            0,
            size_of::<u64>(),
        );
        let enter =
            |fd: RawFd, kind: c_int| fd == NO_FILE || libc::syscall(libc::SYS_setns, fd, kind) == 0;
        let entered = enter(mounts, libc::CLONE_NEWNS) && enter(network, libc::CLONE_NEWNET);
        libc::syscall(libc::SYS_chdir, c"/".as_ptr());
        // With the session keyring of the daemon, guests could read each other's keys.
        libc::syscall(libc::SYS_keyctl, libc::KEYCTL_JOIN_SESSION_KEYRING, 0);
        if timed
            && entered
            && libc::syscall(libc::SYS_dup2, device, 0) == 0
            && libc::syscall(
                libc::SYS_close_range,
                1,
                u32::MAX,
                libc::CLOSE_RANGE_CLOEXEC,
            ) == 0
        {
            libc::syscall(
                libc::SYS_execveat,
                exe,
                c"".as_ptr(),
                argv,
                envp,
                libc::AT_EMPTY_PATH,
            );
        }
        loop {
            libc::syscall(libc::SYS_exit_group, 127);
        }
    }
}

/// Takes the file descriptors that the service manager has passed to this process, with their names. Only the first
/// call returns them, so that each has one owner.
///
/// # Errors
/// When the environment variables refer to files that are not open, or contain more names than files.
pub fn inherited() -> io::Result<Vec<(OwnedFd, String)>> {
    static TAKEN: AtomicBool = AtomicBool::new(false);
    if TAKEN.swap(true, Ordering::Relaxed) {
        return Ok(Vec::new());
    }
    let named = sd_notify::listen_fds_with_names()?;
    // SAFETY: according to the environment, these descriptors were opened for this process. Each
    // was open a moment ago, when its close-on-exec flag was set. `TAKEN` ensures that each is
    // returned only once.
    let own = |(fd, name)| (unsafe { OwnedFd::from_raw_fd(fd) }, name);
    Ok(named.map(own).collect())
}

/// Duplicates the descriptor `fd` of this process, like the module does with the descriptor in a request.
#[cfg(test)]
pub(crate) fn duplicate(fd: u32) -> io::Result<OwnedFd> {
    // SAFETY: F_DUPFD_CLOEXEC accesses only the table of files. The returned descriptor is new, and
    // nothing else uses it.
    unsafe {
        let fd = check(c_long::from(libc::fcntl(
            fd.cast_signed(),
            libc::F_DUPFD_CLOEXEC,
            3,
        )))?;
        Ok(OwnedFd::from_raw_fd(
            RawFd::try_from(fd).map_err(io::Error::other)?,
        ))
    }
}

/// The first byte of a file, mapped for writing and shared with everybody who uses the file.
#[cfg(test)]
pub(crate) struct MappedByte(std::ptr::NonNull<std::sync::atomic::AtomicU8>);

#[cfg(test)]
impl MappedByte {
    /// Maps the file, which must not become empty.
    pub(crate) fn of(file: &std::fs::File) -> io::Result<Self> {
        let access = libc::PROT_READ | libc::PROT_WRITE;
        let fd = file.as_raw_fd();
        // SAFETY: the kernel chooses a free address.
        let at = unsafe { libc::mmap(std::ptr::null_mut(), 1, access, libc::MAP_SHARED, fd, 0) };
        match std::ptr::NonNull::new(at.cast()) {
            Some(byte) if at != libc::MAP_FAILED => Ok(Self(byte)),
            _ => Err(io::Error::last_os_error()),
        }
    }

    pub(crate) fn store(&self, value: u8) {
        // SAFETY: the byte is mapped as long as this process runs.
        unsafe { self.0.as_ref() }.store(value, Ordering::Relaxed);
    }
}

/// Whether a BPF program with this attach type is attached to a cgroup itself.
///
/// # Errors
/// Errors of bpf(2).
pub fn is_attached(cgroup: BorrowedFd<'_>, kind: u32) -> io::Result<bool> {
    const PROG_QUERY: c_int = 16;
    const COUNT: usize = 6;
    let mut query = [0_u32; 16];
    (query[0], query[1]) = (cgroup.as_raw_fd().cast_unsigned(), kind);
    let bytes = size_of_val(&query);
    // SAFETY: the array has room for all fields of this command, and the pointers among them are null.
    check(unsafe { libc::syscall(libc::SYS_bpf, PROG_QUERY, query.as_mut_ptr(), bytes) })?;
    Ok(query[COUNT] != 0)
}

/// Whether this is a BPF map of maps that has `key`.
///
/// # Errors
/// Errors of bpf(2).
pub fn has_inner_map(map: &MapInfo, key: u64) -> io::Result<bool> {
    const LOOKUP_ELEM: c_int = 1;
    if !matches!(map.map_type(), Ok(MapType::HashOfMaps)) || map.key_size() != 8 {
        return Ok(false);
    }
    let (map, mut inner) = (map.fd().map_err(io::Error::other)?, 0_u32);
    let fd = u64::from(map.as_fd().as_raw_fd().cast_unsigned());
    let lookup = [fd, &raw const key as u64, &raw mut inner as u64, 0];
    let bytes = size_of_val(&lookup);
    // SAFETY: the key has the size of the map's keys, and the values of such a map are IDs of four bytes.
    match check(unsafe { libc::syscall(libc::SYS_bpf, LOOKUP_ELEM, lookup.as_ptr(), bytes) }) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(false),
        found => found.map(|_| true),
    }
}

/// The user namespace that owns a namespace.
///
/// # Errors
/// When the file is no namespace.
pub fn owner_of(namespace: &std::fs::File) -> io::Result<std::fs::File> {
    // SAFETY: the request has no argument.
    let fd = unsafe { libc::ioctl(namespace.as_raw_fd(), libc::NS_GET_USERNS) };
    check(fd.into())?;
    // SAFETY: the descriptor is new.
    Ok(unsafe { std::fs::File::from_raw_fd(fd) })
}

/// A process, also after its end. The descriptor hangs up when it has been reaped.
#[derive(Debug)]
pub struct Watched(pub OwnedFd);

impl Watched {
    /// Opens the process `pid`.
    ///
    /// # Errors
    /// Errors of the system call.
    pub fn open(pid: u32) -> io::Result<Self> {
        let pid = i32::try_from(pid).ok().and_then(Pid::from_raw);
        let pid = pid.ok_or(rustix::io::Errno::INVAL)?;
        Ok(Self(pidfd_open(pid, PidfdFlags::empty())?))
    }

    /// Whether its parent has waited for it. Its PID may belong to another process then.
    pub fn is_reaped(&self) -> bool {
        let mut hung_up = [PollFd::new(self.0.as_fd(), PollFlags::empty())];
        poll(&mut hung_up, PollTimeout::ZERO) == Ok(1)
    }

    /// The ID of its last cgroup, and its wait status if it has been reaped. This needs Linux 6.15: use `process::fate`.
    ///
    /// # Errors
    /// Errors of the system call.
    pub fn state(&self) -> io::Result<(u64, Option<i32>)> {
        let exit = u64::from(libc::PIDFD_INFO_EXIT);
        // SAFETY: it consists of numbers.
        let mut info: libc::pidfd_info = unsafe { std::mem::zeroed() };
        info.mask = exit | u64::from(libc::PIDFD_INFO_CGROUPID);
        let fd = self.0.as_raw_fd();
        // SAFETY: the number of the request contains the size of `info`.
        check(unsafe { libc::ioctl(fd, libc::PIDFD_GET_INFO, &raw mut info) }.into())?;
        Ok((
            info.cgroupid,
            (info.mask & exit != 0).then_some(info.exit_code),
        ))
    }

    /// Replaces its small pages in a range by huge ones.
    ///
    /// # Errors
    /// Errors of `process_madvise`.
    pub fn collapse(&self, start: u64, bytes: u64) -> io::Result<()> {
        let (fd, range) = (self.0.as_raw_fd(), [start, bytes]);
        // SAFETY: the array has the layout of one `iovec`, and this advice changes no contents.
        check(unsafe {
            libc::syscall(
                libc::SYS_process_madvise,
                fd,
                range.as_ptr(),
                1_usize,
                libc::MADV_COLLAPSE,
                0,
            )
        })
        .map(drop)
    }

    /// Sends it a signal, if it still lives.
    pub fn signal(&self, signal: u32) {
        let fd = self.0.as_raw_fd();
        // SAFETY: the only pointer is null.
        unsafe { libc::syscall(libc::SYS_pidfd_send_signal, fd, signal, 0_usize, 0) };
    }
}

/// Has a signal take its default effect on this process.
pub fn die_of(signal: i32) {
    let mut others = *nix::sys::signal::SigSet::all().as_ref();
    // SAFETY: no handler is installed, and the set is valid.
    unsafe {
        libc::signal(signal, libc::SIG_DFL);
        libc::sigdelset(&raw mut others, signal);
        libc::sigprocmask(libc::SIG_SETMASK, &raw const others, std::ptr::null_mut());
        libc::raise(signal);
    }
}

pub mod pagemap {
    //! Finds the resident pages of a process without reading the gaps between them.

    use std::fs::File;
    use std::io;
    use std::ops::Range;
    use std::os::fd::AsRawFd;

    const PAGEMAP_SCAN: libc::Ioctl = 0xc060_6610;
    const PAGE_IS_PRESENT: u64 = 1 << 3;
    const PAGE_IS_PFNZERO: u64 = 1 << 5;
    const MAX_RUNS: usize = 128;

    /// `struct pm_scan_arg`.
    #[derive(Default)]
    #[repr(C)]
    struct Scan {
        size: u64,
        flags: u64,
        start: u64,
        end: u64,
        walk_end: u64,
        vec: u64,
        vec_len: u64,
        max_pages: u64,
        category_inverted: u64,
        category_mask: u64,
        category_anyof_mask: u64,
        return_mask: u64,
    }

    /// The first runs of resident pages `within` these addresses, without the kernel's page of zeros.
    ///
    /// # Errors
    /// When the file is no `/proc/PID/pagemap`.
    pub fn resident(
        pagemap: &File,
        within: Range<u64>,
        max_pages: u64,
    ) -> io::Result<Vec<Range<u64>>> {
        let mut runs = [[0u64; 3]; MAX_RUNS];
        let mut scan = Scan {
            size: size_of::<Scan>() as u64,
            start: within.start,
            end: within.end,
            vec: runs.as_mut_ptr() as u64,
            vec_len: MAX_RUNS as u64,
            max_pages,
            category_inverted: PAGE_IS_PFNZERO,
            category_mask: PAGE_IS_PRESENT | PAGE_IS_PFNZERO,
            return_mask: PAGE_IS_PRESENT,
            ..Scan::default()
        };
        // SAFETY: The kernel writes to `scan`, and at most `vec_len` records of three words to `runs`. Both outlive the call.
        let count = unsafe { libc::ioctl(pagemap.as_raw_fd(), PAGEMAP_SCAN, &raw mut scan) };
        let count = usize::try_from(count).map_err(|_| io::Error::last_os_error())?;
        Ok(runs.iter().take(count).map(|run| run[0]..run[1]).collect())
    }
}

#[cfg(test)]
mod tests;
