//! The outcome of a fault, and how it is undone.

use std::path::PathBuf;
use std::process::Child;

use rustix::process::{Pid, Signal, kill_process};
use workloads::history::FaultPhase;
use workloads::view::Member;

use super::injector::Injector;
use crate::error::Result;

/// What one fault did.
#[derive(Debug)]
pub struct Injection {
    /// Installed, skipped or indeterminate.
    pub phase: FaultPhase,
    /// The members that it affects.
    pub nodes: Vec<Member>,
    /// A description for the report.
    pub description: String,
    /// What ends it.
    pub undo: Undo,
}

impl Injection {
    /// The fault took effect.
    pub fn installed(nodes: Vec<Member>, description: impl Into<String>, undo: Undo) -> Self {
        Self { phase: FaultPhase::Installed, nodes, description: description.into(), undo }
    }

    /// The fault could not be tried.
    pub fn skipped(reason: impl Into<String>) -> Self {
        Self {
            phase: FaultPhase::Skipped,
            nodes: Vec::new(),
            description: reason.into(),
            undo: Undo::default(),
        }
    }

    /// The fault was attempted, but may not have taken effect.
    pub fn indeterminate(nodes: Vec<Member>, reason: impl Into<String>, undo: Undo) -> Self {
        Self { phase: FaultPhase::Indeterminate, nodes, description: reason.into(), undo }
    }
}

/// The steps that heal a fault. Each list may be empty.
#[derive(Debug, Default)]
pub struct Undo {
    /// Members to start.
    pub start: Vec<Member>,
    /// Members to resume.
    pub resume: Vec<Member>,
    /// Whether the fault affects links.
    pub links: bool,
    /// `strace` processes to stop.
    pub tracers: Vec<Child>,
    /// Files that fill disks, to be deleted.
    pub ballast: Vec<PathBuf>,
    /// Members with corrupted disks. Those that refuse to start get an empty disk.
    pub rebuild: Vec<Member>,
    /// A slave whose master may restart with fewer messages than the slave has: if it refuses to follow, its disk is replaced.
    pub reconcile: Option<Member>,
}

impl Undo {
    /// An undo that only restarts `members`.
    pub fn restart(members: &[Member]) -> Self {
        Self { start: members.to_vec(), ..Self::default() }
    }

    /// Heals the fault with id `fault`.
    pub(super) fn run(self, fault: u32, injector: &Injector) -> Result<()> {
        let cluster = &injector.cluster;
        for mut tracer in self.tracers {
            // SIGTERM lets the tracer detach from the server first.
            if let Some(pid) = i32::try_from(tracer.id()).ok().and_then(Pid::from_raw) {
                let _ = kill_process(pid, Signal::TERM);
            }
            let _ = tracer.wait();
        }
        for file in self.ballast {
            let _ = std::fs::remove_file(file);
        }
        if self.links {
            cluster.remove_link_fault(fault)?;
        }
        for member in self.resume {
            cluster.server(member).resume()?;
        }
        for member in self.start {
            cluster.start_member(member)?;
        }
        for member in self.rebuild {
            super::disk_fault::rebuild_if_disk_rejected(injector, member)?;
        }
        if let Some(slave) = self.reconcile {
            super::disk_fault::rebuild_if_diverged(injector, slave)?;
        }
        Ok(())
    }
}
