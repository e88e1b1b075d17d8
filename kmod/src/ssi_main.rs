// SPDX-License-Identifier: GPL-2.0-only

//! Unum: a single system image for the processes of several machines.
//!
//! Each folder covers one subject, and imports only folders that come before it in the order listed in `.ci/lint`.

#![crate_name = "ssi"]

use kernel::prelude::*;
use sys::task::mounts::{View, ViewHandlers};

// Also compiled for user space.
#[forbid(unsafe_code)]
pub mod dsm;
#[forbid(unsafe_code)]
mod formats;
#[forbid(unsafe_code)]
pub mod image;
#[forbid(unsafe_code)]
pub mod linux;
#[forbid(unsafe_code)]
pub mod procfs;
#[forbid(unsafe_code)]
pub mod proto;

// Safe wrappers of the kernel's C interfaces.
pub mod sys;

// The rest of the module, without `unsafe`.
pub mod adopt;
pub mod base;
pub mod capture;
pub mod ctl;
pub mod dispatch;
pub mod files;
pub mod link;
pub mod memory;
pub mod migration;
pub mod process;
pub mod puppet;
pub mod segments;
pub mod syscalls;
pub mod view;

module! {
    type: Ssi,
    name: "ssi",
    authors: ["Unum developers"],
    description: "Single system image: processes that move between machines",
    license: "GPL",
    params: {
        prefetch: u32 {
            default: 256,
            description: "Most pages asked for by one fault",
        },
        push: u32 {
            default: 1,
            description: "Whether pages are sent before they are asked for",
        },
        compress: u32 {
            default: 1,
            description: "Whether such pages are compressed while that is faster",
        },
    },
}

struct Ssi {
    // Fields are dropped in this order: first the sources of new work stop, then the work in progress ends.
    _segments: segments::Service,
    _service: ctl::Service,
    _probes: migration::probes::Service,
    _ipc: sys::ipc::askers::IdWatch,
    _returned: process::returned::Records,
    _files: files::Service,
    _pool: sys::sync::work::Pool,
    _devices: process::devices::Table,
    _openers: sys::task::opener::Openers,
    _sockets: sys::net::proxy::Protocol,
    // Work items of the pool use the view, so the pool is dropped first.
    _view: view::Service,
    _device: sys::mm::device::Device,
    _faults: sys::mm::missing::FaultProbes,
    _areas: sys::mm::area::ParkAreas,
    _alarms: sys::sync::alarm::Alarms,
    _gate: link::gate::Service,
    _text: sys::sync::work::Text,
}

impl sys::sync::alarm::Ring for Ssi {
    fn ring(alarm: sys::sync::alarm::Alarm) {
        dispatch::alarm(alarm);
    }
}

impl View for Ssi {
    const OF: ViewHandlers = ViewHandlers {
        refresh: view::refresh,
        place: view::place,
        next: view::next,
        next_thread: view::next_thread,
        with_record: view::with_record,
        is_strangers: process::strangers::is_strangers,
        show: syscalls::state::show,
        related_status: view::related_status,
        show_machine: view::show_machine,
    };
}

impl kernel::Module for Ssi {
    fn init(_module: &'static ThisModule) -> Result<Self> {
        sys::probe::calls::init::<syscalls::memory::Missing>();
        let _text = sys::sync::work::Text;
        sys::task::init_signals();
        puppet::puppets::init();
        capture::converting::init();
        files::own::aliasing::init();
        process::processes::init();
        process::homes::misplaced::init();
        memory::pager::pagers::init();
        memory::pager::by_pid::init();
        memory::pager::assemblies::init();
        memory::pager::spaces::by_memory::init();
        memory::filling::fillings::init();
        memory::shared::shared_files::init();
        memory::source::sources::init();
        migration::outgoing::leaving::init();
        migration::incoming::arriving::init();
        migration::starts::held::init();
        memory::source::baselines::init();
        memory::source::forked::init();
        memory::source::forking::init();
        adopt::copying::init();
        link::tape::playing::init();
        process::protected::protected::init();
        process::protected::frozen::init();
        view::known::init();
        link::rpc::calls::init();
        syscalls::serve::watched::init();
        process::strangers::strangers::init();
        let _gate = link::gate::Service::new()?;
        let _alarms = sys::sync::alarm::Alarms::new::<Self>()?;
        let _pool = sys::sync::work::Pool::new()?;
        let _areas = sys::mm::area::ParkAreas::new(puppet::park)?;
        let _faults = sys::mm::missing::FaultProbes::new::<memory::anonymous::Pagers>()?;
        let _device = sys::mm::device::Device::new(sys::mm::device::Control {
            become_guest: migration::become_guest,
            describe: dispatch::describe,
        })?;
        let _sockets = sys::net::proxy::Protocol::new()?;
        let _devices = process::devices::Table::new()?;
        let _openers = sys::task::opener::Openers::start();
        let _returned = process::returned::Records::new();
        sys::probe::exits::init::<dispatch::Ends>();
        let _probes = migration::probes::Service;
        let _ipc = sys::ipc::askers::IdWatch::new()?;
        let _files = files::Service::new()?;
        let _view = view::Service::new::<Self>()?;
        syscalls::remote::init();
        let _segments = segments::Service::new()?;
        let _service = ctl::Service::start()?;
        Ok(Ssi {
            _segments,
            _service,
            _view,
            _probes,
            _ipc,
            _returned,
            _files,
            _pool,
            _devices,
            _openers,
            _sockets,
            _device,
            _faults,
            _areas,
            _alarms,
            _gate,
            _text,
        })
    }
}
