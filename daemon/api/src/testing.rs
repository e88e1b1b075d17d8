// SPDX-License-Identifier: MIT OR Apache-2.0

//! For tests: what users' programs may rely on because a release had it, and examples of all messages.

mod filled;
mod ports;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub use self::filled::{filled, variants};
pub use self::ports::reserve_port;
use crate::{account, admin, lock, port, value};

/// The interface of the releases. The file explains itself.
const RELEASED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/released.txt");

/// Checks that nothing of a section of `released.txt` is missing in `today`, the interface of this tree. Prints `today`,
/// from which the next release's list is made.
///
/// # Panics
/// When a line of the release is missing, or the section is empty or cannot be read.
pub fn keeps_released(section: &str, today: impl IntoIterator<Item = String>) {
    let today: BTreeSet<String> = today.into_iter().collect();
    for line in &today {
        println!("interface {section} {line}");
    }
    let released = std::fs::read_to_string(RELEASED).expect("the list of the releases");
    let released = released.lines().filter_map(|line| {
        let line = line.strip_prefix(section)?;
        line.strip_prefix(' ')
    });
    let released: Vec<&str> = released.collect();
    assert!(!released.is_empty(), "released.txt has no {section}");
    let gone = released.into_iter().filter(|line| !today.contains(*line));
    let gone: Vec<&str> = gone.collect();
    assert!(
        gone.is_empty(),
        "programs written for a release rely on this, which is gone or has changed: {gone:#?}"
    );
}

/// The commands and arguments of a program, one on each line. Help texts and names of values are not for programs.
pub fn arguments(mut command: clap::Command) -> Vec<String> {
    command.build();
    let mut lines = Vec::new();
    add_arguments(&command, "", &mut lines);
    lines
}

/// Adds those of a command. `path` is its name, followed by a space; empty for the program itself.
fn add_arguments(command: &clap::Command, path: &str, lines: &mut Vec<String>) {
    for arg in command.get_arguments() {
        let is_common = arg.is_global_set() || ["help", "version"].contains(&arg.get_id().as_str());
        if is_common && !path.is_empty() {
            continue;
        }
        let name = match (arg.get_long(), arg.get_short(), arg.get_index()) {
            (Some(long), Some(short), _) => format!("{path}-{short}, --{long}"),
            (Some(long), None, _) => format!("{path}--{long}"),
            (None, Some(short), _) => format!("{path}-{short}"),
            (None, None, index) => format!("{path}argument {}", index.unwrap_or_default()),
        };
        let mut line = format!("{name}: {:?}", arg.get_action());
        if let Some(variable) = arg.get_env() {
            line += &format!(", or ${}", variable.display());
        }
        for default in arg.get_default_values() {
            line += &format!(", default {}", default.display());
        }
        lines.push(line);
        if arg.get_action().takes_values() {
            let values = arg.get_possible_values();
            lines.extend(values.iter().map(|v| format!("{name} {}", v.get_name())));
        }
    }
    for inner in command.get_subcommands() {
        let path = format!("{path}{}", inner.get_name());
        let arguments = inner.get_arguments();
        // Scripts do not give arguments that are newer than they are.
        let required = arguments.filter(|arg| arg.is_required_set()).count();
        let limits = (required..8).map(|n| format!("{path} requires at most {n} arguments"));
        lines.extend(limits);
        add_arguments(inner, &format!("{path} "), lines);
    }
}

/// The fields of a JSON object and of all objects in it, one on each line, with their types. Of an array it looks at the
/// first element.
pub fn fields(object: &Value) -> Vec<String> {
    let mut lines = Vec::new();
    add_fields(object, "", &mut lines);
    lines
}

fn add_fields(object: &Value, path: &str, lines: &mut Vec<String>) {
    for (name, mut value) in object.as_object().into_iter().flatten() {
        let mut path = format!("{path}{name}");
        lines.push(format!("{path}: {}", type_of(value)));
        while let Some(first) = value.get(0) {
            value = first;
            path += "[]";
        }
        add_fields(value, &format!("{path}."), lines);
    }
}

fn type_of(value: &Value) -> String {
    match value {
        Value::Null => "null".to_owned(),
        Value::Bool(_) => "bool".to_owned(),
        Value::Number(n) if n.is_f64() => "float".to_owned(),
        Value::Number(_) => "int".to_owned(),
        Value::String(_) => "string".to_owned(),
        Value::Array(all) => format!("[]{}", all.first().map(type_of).unwrap_or_default()),
        Value::Object(_) => "object".to_owned(),
    }
}

/// The parameters or the answer of a method that has none.
#[derive(Deserialize, Serialize)]
struct Nothing {}

/// Parameters and an answer of a method, with all fields that they can have.
#[derive(Clone, Debug)]
pub struct Example {
    /// The parameters.
    pub parameters: Value,
    /// The answer.
    pub reply: Value,
}

/// An example for each method of the interface.
pub fn examples() -> BTreeMap<&'static str, Example> {
    macro_rules! examples {
        ($($method:literal $parameters:ty => $reply:ty,)*) => {
            BTreeMap::from([$(($method, Example {
                parameters: json!(filled::<$parameters>()),
                reply: json!(filled::<$reply>()),
            }),)*])
        };
    }
    let mut all = examples! {
        "Migrate" crate::MigrateParameters => crate::MigrateReply,
        "Why" crate::WhyParameters => crate::WhyReply,
        "WhyReboot" crate::TiesParameters => admin::WhyRebootReply,
        "Ties" crate::TiesParameters => crate::TiesReply,
        "Choose" crate::ChooseParameters => crate::ChooseReply,
        "Loads" Nothing => crate::LoadsReply,
        "Usage" Nothing => crate::UsageReply,
        "Ps" Nothing => crate::PsReply,
        "Nodes" Nothing => crate::NodesReply,
        "Status" Nothing => crate::StatusReply,
        "Events" Nothing => crate::EventsReply,
        "Check" crate::check::CheckParameters => crate::check::CheckReply,
        "Kernels" Nothing => crate::check::KernelsReply,
        "Version" Nothing => crate::VersionReply,
        "Init" admin::InitParameters => admin::InvitationReply,
        "Join" admin::JoinParameters => admin::JoinReply,
        "CreateToken" admin::CreateTokenParameters => admin::InvitationReply,
        "Tokens" Nothing => admin::TokensReply,
        "DropToken" admin::DropTokenParameters => Nothing,
        "Leave" admin::LeaveParameters => admin::LeaveReply,
        "Remove" admin::RemoveParameters => Nothing,
        "Cordon" admin::CordonParameters => Nothing,
        "Drain" admin::DrainParameters => admin::DrainReply,
        "Detach" admin::DetachParameters => admin::DrainReply,
        "BringBack" admin::BringBackParameters => admin::DrainReply,
        "Reboot" crate::reboot::RebootParameters => crate::reboot::RebootReply,
        "RebootStatus" Nothing => crate::reboot::RebootReply,
        "LastBoot" crate::reboot::LastBootParameters => crate::reboot::LastBootReply,
        "CancelReboot" Nothing => crate::reboot::RebootReply,
        "Suspend" crate::checkpoint::SuspendParameters => crate::checkpoint::ImageReply,
        "Checkpoint" crate::checkpoint::CheckpointParameters => crate::checkpoint::ImageReply,
        "Restart" crate::checkpoint::RestartParameters => crate::checkpoint::ImageReply,
        "Protect" crate::checkpoint::ProtectParameters => crate::checkpoint::ImageReply,
        "Unprotect" crate::checkpoint::UnprotectParameters => Nothing,
        "Images" Nothing => crate::checkpoint::ImagesReply,
        "RemoveImage" crate::checkpoint::RemoveImageParameters => Nothing,
        "CreateVolume" crate::volume::CreateVolumeParameters => crate::volume::VolumeReply,
        "AddVolume" crate::volume::AddVolumeParameters => crate::volume::VolumeReply,
        "MoveVolume" crate::volume::MoveVolumeParameters => crate::volume::VolumeReply,
        "RepairVolume" crate::volume::RepairVolumeParameters => crate::volume::VolumeReply,
        "RemoveVolume" crate::volume::RemoveVolumeParameters => crate::volume::VolumeReply,
        "ResizeVolume" crate::volume::ResizeVolumeParameters => crate::volume::VolumeReply,
        "StopVolume" crate::volume::StopVolumeParameters => crate::volume::VolumeReply,
        "StartVolume" crate::volume::VolumeParameters => crate::volume::VolumeReply,
        "FsckVolume" crate::volume::CheckVolumeParameters => crate::volume::VolumeReply,
        "VerifyVolume" crate::volume::CheckVolumeParameters => crate::volume::VolumeReply,
        "AdoptVolume" crate::volume::VolumeParameters => crate::volume::VolumeReply,
        "VolumeQuotas" crate::volume::VolumeQuotasParameters => crate::volume::VolumeQuotasReply,
        "Volumes" Nothing => crate::volume::VolumesReply,
        "PutFile" crate::store::PutFileParameters => crate::store::FileReply,
        "GetFile" crate::store::GetFileParameters => Nothing,
        "Files" Nothing => crate::store::FilesReply,
        "RemoveFile" crate::store::RemoveFileParameters => Nothing,
        "Pods" crate::pods::PodsParameters => crate::pods::PodsReply,
        "ChangePods" crate::pods::ChangePodsParameters => crate::value::RevisionReply,
        "AskPods" crate::pods::AskPodsParameters => crate::pods::AskPodsReply,
        "CreateCapability" crate::access::CreateCapabilityParameters => crate::access::CreateCapabilityReply,
        "Capabilities" Nothing => crate::access::CapabilitiesReply,
        "RevokeCapability" crate::access::RevokeCapabilityParameters => Nothing,
        "Present" crate::access::PresentParameters => Nothing,
        "Rules" Nothing => crate::access::RulesReply,
        "SetRules" crate::access::SetRulesParameters => crate::access::RulesReply,
        "CheckAccess" crate::access::CheckAccessParameters => crate::access::CheckAccessReply,
        "Signal" crate::access::SignalParameters => Nothing,
        "Locate" crate::access::LocateParameters => crate::access::LocateReply,
        "CallPort" port::CallPortParameters => port::CallPortReply,
        "Exports" Nothing => crate::bindings::ExportsReply,
        "SetExport" crate::bindings::SetExportParameters => Nothing,
        "SetGateway" crate::site::SetGatewayParameters => Nothing,
        "Sites" Nothing => crate::site::SitesReply,
        "SetBalance" crate::balance::SetBalanceParameters => Nothing,
        "Balance" Nothing => crate::balance::BalanceReply,
        "Cpus" Nothing => crate::balance::CpusReply,
        "Pin" crate::balance::PinParameters => Nothing,
        "Placed" crate::balance::PlacedParameters => crate::balance::PlacedReply,
        "Pardon" admin::PardonParameters => Nothing,
        "RotateAuthority" Nothing => Nothing,
        "Recover" admin::RecoverParameters => Nothing,
        "ShowNode" admin::ShowNodeParameters => admin::ShowNodeReply,
        "Acquire" lock::AcquireParameters => lock::AcquireReply,
        "Release" lock::ReleaseParameters => Nothing,
        "Linger" Nothing => Nothing,
        "Renew" Nothing => Nothing,
        "Resume" lock::ResumeParameters => Nothing,
        "Guard" lock::GuardParameters => Nothing,
        "EndHolders" lock::EndHoldersParameters => Nothing,
        "Locks" Nothing => lock::LocksReply,
        "GetValue" value::GetValueParameters => value::Value,
        "SetValue" value::SetValueParameters => value::RevisionReply,
        "DeleteValue" value::DeleteValueParameters => value::RevisionReply,
        "ListValues" value::ListValuesParameters => value::ListValuesReply,
        "WatchValues" value::WatchValuesParameters => value::WatchValuesReply,
        "Terminals" Nothing => crate::terminal::TerminalsReply,
        "Attach" crate::terminal::AttachParameters => crate::terminal::AttachReply,
        "TakeAddress" crate::address::TakeAddressParameters => Nothing,
        "PortAccess" Nothing => port::PortAccessReply,
        "Ports" Nothing => port::PortsReply,
        "Accounts" Nothing => account::AccountsReply,
        "AddUser" account::AddUserParameters => account::AddedReply,
        "RemoveUser" account::RemoveAccountParameters => account::UserChangedReply,
        "SetPassword" account::SetPasswordParameters => account::UserChangedReply,
        "AddGroup" account::AddGroupParameters => account::AddedReply,
        "RemoveGroup" account::RemoveAccountParameters => Nothing,
        "SetMember" account::SetMemberParameters => Nothing,
        "SetSshLogins" account::SetSshLoginsParameters => crate::check::SetSshLoginsReply,
        "SshAuthority" Nothing => account::SshAuthorityReply,
    };
    let addresses = Example {
        parameters: json!({ "addresses": {} }),
        reply: json!(filled::<admin::SetAddressesReply>()),
    };
    all.insert("SetAddresses", addresses);
    // These answers have one type, but each lacks a field of it.
    for (method, field) in [("CreateToken", "set_aside"), ("Init", "tunnel")] {
        if let Some(Value::Object(reply)) = all.get_mut(method).map(|example| &mut example.reply) {
            reply.remove(field);
        }
    }
    all
}
