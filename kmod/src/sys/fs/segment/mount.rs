// SPDX-License-Identifier: GPL-2.0-only

//! The one superblock of segments on this node, and its options.

use super::directory::{self, nameless_path, new_attributes};
use super::{file, free, fs, inode, status, FileSystem, FILE_SYSTEM};
use crate::dsm::wire::{Attributes, MAX_BYTES, ROOT};
use crate::sys::c;
use crate::sys::fs::file::{zero_ended, Held};
use crate::sys::fs::inode::PathRef;
use crate::sys::mm::segment::room::{free_pages, limit_pages, LIMIT_PAGES};
use crate::sys::mm::segment::{iget, Mounted, Node, Tables, DEVICE};
use crate::sys::mm::{PAGE, PAGE64};
use crate::sys::prelude::*;
use crate::sys::sync::single::{Claim, Single};
use core::ptr::{from_ref, null_mut, NonNull};
use core::sync::atomic::{AtomicU32, Ordering::Relaxed};
use kernel::error::to_result;

static mut TYPE: c::file_system_type = c::file_system_type {
    name: kernel::str::as_char_ptr_in_const_context(c"ssi_shm"),
    init_fs_context: Some(init_context),
    kill_sb: Some(kill_sb),
    // SAFETY: The kernel expects zeros in the rest.
    ..unsafe { core::mem::zeroed() }
};

const OF_CONTEXT: &c::fs_context_operations = &c::fs_context_operations {
    free: Some(free_context),
    parse_param: Some(parse_option),
    get_tree: Some(get_tree),
    reconfigure: Some(reconfigure),
    // SAFETY: Each operation may be missing.
    ..unsafe { core::mem::zeroed() }
};

const OF_SUPERBLOCK: &c::super_operations = &c::super_operations {
    statfs: Some(statfs),
    show_options: Some(show_options),
    drop_inode: Some(c::inode_just_drop),
    // SAFETY: Each operation may be missing.
    ..unsafe { core::mem::zeroed() }
};

const TABLES: &Tables = &[
    (inode::OPERATIONS, file::OPERATIONS),
    (directory::OF_INODE, directory::OF_FILE),
];

/// The number that the kernel has given to the superblock, which it does not use.
static GIVEN_DEVICE: AtomicU32 = AtomicU32::new(0);
static NEW_COPIES: AtomicU32 = AtomicU32::new(0);

/// The number of copies for new segments: the mount option `copies`.
pub fn new_copies() -> u32 {
    NEW_COPIES.load(Relaxed)
}

/// The file system can be mounted while this exists. Each mount keeps the module.
pub struct Registration {
    _claim: Claim,
}

impl Registration {
    /// Registers the file system.
    ///
    /// # Errors
    /// `EBUSY` when it is registered already.
    pub fn new(file_system: &'static dyn FileSystem) -> Result<Self> {
        static REGISTERED: Single = Single::new();
        let _claim = REGISTERED.claim()?;
        // SAFETY: It is not registered, so nothing reads these.
        to_result(unsafe {
            FILE_SYSTEM = Some(file_system);
            TYPE.owner = &raw mut c::__this_module;
            c::register_filesystem(&raw mut TYPE)
        })?;
        Ok(Self { _claim })
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        // SAFETY: It is registered.
        unsafe { c::unregister_filesystem(&raw mut TYPE) };
    }
}

/// The options that a call to mount(2) names.
#[derive(Default)]
struct Options {
    pages: Option<u64>,
    copies: Option<u32>,
}

/// # Safety
/// The kernel calls it for a new context.
unsafe extern "C" fn init_context(context: *mut c::fs_context) -> c_int {
    let context = context.cast::<c::fs_context>();
    // SAFETY: Nobody else has the context yet.
    status(|| unsafe {
        (*context).ops = OF_CONTEXT;
        (*context).fs_private = KBox::into_raw(KBox::new(Options::default(), GFP_KERNEL)?).cast();
        Ok(())
    })
}

/// # Safety
/// The kernel calls it for a context of [`init_context`].
unsafe extern "C" fn free_context(context: *mut c::fs_context) {
    // SAFETY: `init_context` has set it, and this is the last call.
    unsafe { free::<Options>((*context).fs_private) }
}

/// # Safety
/// The kernel calls it for a context of [`init_context`].
unsafe extern "C" fn parse_option(
    context: *mut c::fs_context,
    option: *mut c::fs_parameter,
) -> c_int {
    // SAFETY: The kernel makes one call at a time for a context. All texts end in a zero.
    unsafe {
        let (options, text) = (
            &mut *(*context).fs_private.cast::<Options>(),
            c::ssi_segment_option(option),
        );
        let bad = |why: &CStr, text| c::ssi_segment_bad_option(context, why.as_char_ptr(), text);
        let (mut copies, mut rest, nothing) = (0, null_mut(), c"".as_char_ptr());
        match CStr::from_char_ptr((*option).key).to_bytes() {
            b"copies" => {
                if text.is_null()
                    || c::kstrtouint(text, 10, &raw mut copies) != 0
                    || !(1..=2).contains(&copies)
                {
                    return bad(c"copies must be 1 or 2", nothing);
                }
                options.copies = Some(copies);
            }
            b"size" if text.is_null() => return bad(c"size needs a value, such as 2G", nothing),
            b"size" => match c::memparse(text, &raw mut rest) {
                bytes @ 1..=MAX_BYTES if *rest == 0 => options.pages = Some(bytes.div_ceil(PAGE64)),
                _ => return bad(c"bad size: ", text),
            },
            _ => return ENOPARAM.to_errno(),
        }
    }
    0
}

/// # Safety
/// The kernel calls it for a context of [`init_context`].
unsafe extern "C" fn reconfigure(context: *mut c::fs_context) -> c_int {
    // SAFETY: `init_context` has set it.
    let options = unsafe { &*(*context).fs_private.cast::<Options>() };
    LIMIT_PAGES.store(options.pages.unwrap_or(limit_pages()), Relaxed);
    NEW_COPIES.store(options.copies.unwrap_or(new_copies()), Relaxed);
    0
}

/// # Safety
/// The kernel calls it for a context of [`init_context`].
unsafe extern "C" fn get_tree(context: *mut c::fs_context) -> c_int {
    // SAFETY: The context is valid.
    unsafe { c::get_tree_single(context, Some(fill_super)) }
}

/// # Safety
/// The kernel calls it for a new superblock and a context of [`init_context`].
unsafe extern "C" fn fill_super(sb: *mut c::super_block, context: *mut c::fs_context) -> c_int {
    let mut top = new_attributes(c::S_IFDIR | c::S_ISVTX | 0o777);
    (top.id, top.links) = (ROOT.into(), 1.into());
    // SAFETY: Nobody else uses the superblock yet, and `kill_sb` waits for all that keep it.
    status(|| unsafe {
        (*sb).s_maxbytes = MAX_BYTES as i64;
        ((*sb).s_blocksize, (*sb).s_blocksize_bits) = (PAGE, PAGE.ilog2() as u8);
        (*sb).s_magic = c::SSI_SEGMENT_MAGIC as usize;
        (*sb).s_time_gran = 1;
        (*sb).s_op = OF_SUPERBLOCK;
        (*sb).s_xattr = inode::XATTRS.as_ptr().cast();
        (*sb).s_fs_info = from_ref(TABLES).cast_mut().cast();
        (*sb).s_flags |= c::SB_NOATIME;
        (*sb).s_iflags |= c::SB_I_NODEV as usize;
        // Other nodes change the names, so none is worth remembering.
        c::ssi_set_uncached_d_op(sb, directory::OF_DENTRY);
        LIMIT_PAGES.store(c::totalram_pages() as u64 / 2, Relaxed);
        NEW_COPIES.store(1, Relaxed);
        reconfigure(context);
        GIVEN_DEVICE.store((*sb).s_dev, Relaxed);
        (*sb).s_dev = DEVICE;
        (*sb).s_root = NonNull::new(c::d_make_root(iget(sb, &top)?))
            .ok_or(ENOMEM)?
            .as_ptr();
        fs().mount(Mounted::new(sb)?)
    })
}

/// Also called if `fill_super` has failed.
///
/// # Safety
/// The kernel calls it for the superblock, which has no mount any more.
unsafe extern "C" fn kill_sb(sb: *mut c::super_block) {
    // SAFETY: The superblock is freed only when nothing keeps it.
    unsafe {
        fs().unmount();
        Mounted::wait_for_all();
        fs().unmounted();
        (*sb).s_dev = GIVEN_DEVICE.load(Relaxed);
        c::kill_anon_super(sb);
    }
}

/// # Safety
/// The kernel calls it for a dentry of this file system.
unsafe extern "C" fn statfs(dentry: *mut c::dentry, to: *mut c::kstatfs) -> c_int {
    let (to, free) = (to.cast::<c::kstatfs>(), free_pages());
    // SAFETY: The kernel holds the dentry, and has room for the result.
    unsafe {
        ((*to).f_blocks, (*to).f_bfree, (*to).f_bavail) = (limit_pages(), free, free);
        c::simple_statfs(dentry, to)
    }
}

/// # Safety
/// The kernel calls it for a file that it is printing.
unsafe extern "C" fn show_options(to: *mut c::seq_file, _: *mut c::dentry) -> c_int {
    let kib = limit_pages().saturating_mul(PAGE64 / 1024);
    let format = c",size=%lluk,copies=%u".as_char_ptr();
    // SAFETY: The arguments suit the format.
    unsafe { c::seq_printf(to, format, kib, new_copies()) };
    0
}

/// Looks up a path in this file system.
fn find(name: &[u8]) -> Result<PathRef> {
    let mut path = c::path::default();
    // SAFETY: The name ends in a zero, and the path is referenced if it was found.
    unsafe {
        to_result(c::kern_path(zero_ended(name)?.as_ptr(), 0, &raw mut path))?;
        let is_ours = (*(*path.dentry).d_sb).s_type == &raw mut TYPE;
        is_ours.then_some(PathRef(path)).ok_or(ENODEV)
    }
}

/// Opens a segment for a process that had it open on another node, under the path `name`. If that leads elsewhere, it is only shown
/// so. The file system is mounted on `top`. Checks no permission.
///
/// # Errors
/// `ENODEV` when it is not mounted there; `ESTALE` when no node has the segment.
pub fn reopen(id: u64, name: &[u8], top: &str, flags: u32) -> Result<Held> {
    if let Some(path) = find(name).ok().filter(|path| path.inode().number() == id) {
        return path.open(flags, None);
    }
    let (top, mut unknown) = (find(top.as_bytes())?, Attributes::default());
    (unknown.id, unknown.mode) = (id.into(), c::S_IFREG.into());
    // SAFETY: The path keeps the superblock of segments. The inode is not used after its reference is released.
    unsafe {
        let node = Node::from_raw(iget((*top.0.dentry).d_sb, &unknown)?);
        let path = (!node.is_directory()).then(|| nameless_path(&top, name, node));
        c::iput(node.raw());
        path.ok_or(ENOMEM)??.open(flags, None)
    }
}
