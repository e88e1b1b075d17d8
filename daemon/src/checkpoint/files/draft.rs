// SPDX-License-Identifier: MIT OR Apache-2.0

//! Makes a saved file under a random name, with the rights and the quota of its user. It gets its real name when it is whole.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, symlink};

use rustix::fs::{CWD, Mode, RenameFlags, mkfifoat, renameat_with};
use rustix::io::Errno;

use super::View;
use super::aside::set_aside;
use super::view::locate;
use crate::checkpoint::error::{Error, about_file};
use crate::checkpoint::format::{Part, Saved};
use crate::checkpoint::random;
use crate::checkpoint::reader::Reader;
use crate::migration::carry;
use crate::process::proc;
use crate::transport::messages::carry::Offer;
use crate::worker::{Remote, Status, marshal};

marshal!(messages: Saved);

/// Why a file was not made.
pub(super) enum Fault {
    /// Its file system has refused. Other files may fare better.
    File(io::Error),
    Other(Error),
}

impl From<io::Error> for Fault {
    fn from(e: io::Error) -> Self {
        Self::File(e)
    }
}

impl From<Error> for Fault {
    fn from(e: Error) -> Self {
        Self::Other(e)
    }
}

impl Fault {
    pub(super) fn about(self, path: &[u8]) -> Error {
        match self {
            Self::File(e) => about_file(path, e),
            Self::Other(e) => e,
        }
    }
}

pub(super) fn is_full(e: &io::Error) -> bool {
    matches!(
        e.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

/// Gives the file at `path` the group, ACLs, attributes, permissions and time of `like`. Returns false if its user cannot give it
/// that group, or its file system lacks ACLs. Then it admits fewer users.
pub(super) fn complete(view: &View, path: &[u8], like: &Saved) -> io::Result<bool> {
    view.at(path, like.clone(), |path, like| {
        let file = carry::handle(path)?;
        let found = Status::from(file.metadata()?);
        let is_own_file = like.has_contents() && like.uid == Some(found.uid);
        let keeps_set_id = found.is_dir() || is_own_file;
        let mut offer = Offer {
            mode: like.mode & if keeps_set_id { 0o7777 } else { 0o777 },
            gid: like.gid,
            modified_ns: like.modified_ns,
            attributes: like.attributes,
            ..Offer::default()
        };
        // Release 0.3.0 saved no ACLs, so its files keep those that they inherit.
        if like.uid.is_none() {
            offer.attributes = carry::attributes_of(file.try_clone()?).unwrap_or_default();
        }
        match carry::complete(file.try_clone()?, &offer) {
            Err(e) if !is_full(&e) => {}
            done => return done.map(|()| true),
        }
        // An ACL or the group may have had fewer rights than the others.
        let of_others = if offer.attributes.is_empty() {
            (offer.mode >> 3) & 0o7
        } else {
            0
        };
        offer.mode &= 0o1700 | of_others;
        offer.gid = found.gid;
        offer
            .attributes
            .retain(|one| one.name.starts_with(b"user."));
        if carry::complete(file.try_clone()?, &offer).is_err() {
            offer.attributes.clear();
            carry::complete(file, &offer)?;
        }
        Ok(false)
    })
}

/// A new file that is no directory. It is removed unless it gets a name.
pub(super) struct Draft<'a> {
    view: &'a View,
    path: Vec<u8>,
    /// What [`complete`] has returned.
    pub is_exact: bool,
}

impl<'a> Draft<'a> {
    /// Chooses a name beside `path`, and creates the directories above it.
    fn beside(view: &'a View, path: &[u8]) -> Result<Self, Fault> {
        // Another user could take a name that he can foresee.
        let name = proc::path(path).with_file_name(format!(".unum-{:x}", random()?));
        let path = name.into_os_string().into_vec();
        view.at(&path, (), |path, ()| {
            path.parent().map_or(Ok(()), |above| {
                DirBuilder::new().recursive(true).mode(0o700).create(above)
            })
        })?;
        Ok(Self {
            view,
            path,
            is_exact: true,
        })
    }

    /// A regular file, to which `fill` writes.
    pub(super) fn filled(
        view: &'a View,
        like: &Saved,
        fill: impl FnOnce(&Remote<File>) -> Result<(), Fault>,
    ) -> Result<Self, Fault> {
        let mut draft = Self::beside(view, &like.path)?;
        let ((), file) = view.worker.try_keep(
            (view.layout.clone(), draft.path.clone()),
            |(layout, path)| {
                let file = File::options()
                    .write(true)
                    .create_new(true)
                    .mode(0o600)
                    .open(locate(&layout, &path)?)?;
                Ok(((), Some(file)))
            },
        )?;
        let file = file.ok_or(io::Error::from(io::ErrorKind::NotFound))?;
        fill(&file)?;
        file.call(like.bytes, |file, bytes| file.set_len(bytes))
            .map_err(Error::from)??;
        draft.is_exact = complete(view, &draft.path, like)?;
        file.call((), |file, ()| file.sync_all())
            .map_err(Error::from)??;
        Ok(draft)
    }

    /// The regular file `one`, whose parts have this number.
    pub(super) fn with_contents(
        view: &'a View,
        image: &Reader<'_>,
        number: u32,
        one: &Saved,
    ) -> Result<Self, Fault> {
        Self::filled(view, one, |file| {
            let mut buffer = Vec::new();
            for entry in image.parts(Part::Saved, number, 0) {
                let entry = entry?;
                file.write(entry.offset, image.data(&entry, &mut buffer)?)?;
            }
            Ok(())
        })
    }

    /// The saved file with this number.
    pub(super) fn of(view: &'a View, image: &Reader<'_>, number: u32) -> Result<Self, Fault> {
        let one = &image.detail.saved[number as usize];
        if one.has_contents() {
            return Self::with_contents(view, image, number, one);
        }
        let mut draft = Self::beside(view, &one.path)?;
        view.run(
            (draft.path.clone(), one.kind(), one.link.clone()),
            |layout, (path, kind, link)| {
                let path = locate(layout, &path)?;
                match kind {
                    libc::S_IFREG => fs::hard_link(layout.place(&link), path),
                    libc::S_IFLNK => symlink(proc::path(&link), path),
                    libc::S_IFIFO => Ok(mkfifoat(CWD, path, Mode::RUSR | Mode::WUSR)?),
                    _ => Err(io::ErrorKind::InvalidInput.into()),
                }
            },
        )?;
        if one.kind() != libc::S_IFREG {
            draft.is_exact = complete(view, &draft.path, one)?;
        }
        Ok(draft)
    }

    /// Gives it a name that is free.
    pub(super) fn name(self, path: &[u8]) -> io::Result<()> {
        self.view.between(&self.path, path, |draft, path| {
            match renameat_with(CWD, &*draft, CWD, &path, RenameFlags::NOREPLACE) {
                // NFS lacks that flag.
                Err(Errno::INVAL) => fs::hard_link(draft, path),
                renamed => Ok(renamed?),
            }
        })
    }

    /// Gives it a name in one step. Returns the new name of the file that had it.
    pub(super) fn replace(self, path: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let view = self.view;
        let exists = view.status(path).is_ok();
        let old = exists.then(|| set_aside(view, path)).transpose()?;
        view.rename(&self.path, path)?;
        Ok(old)
    }
}

impl Drop for Draft<'_> {
    fn drop(&mut self) {
        if self.view.remove(&self.path).is_err() && self.view.worker.must_be_alive().is_err() {
            let _ = self.view.renewed().remove(&self.path);
        }
    }
}
