//! What a seed determines of its liveness phase.

use workloads::Rng;

/// The plan of the phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Liveness {
    /// The fault that stays on the replica outside the majority.
    pub outsider: MinorityFault,
    /// The same for each name server.
    pub names: [NameServerFault; 2],
    /// Whether a replica of the majority ends in the middle of a write to its log.
    pub tears: bool,
    /// How the outsider returns in the end.
    pub comeback: RejoinDisk,
    /// Whether the brokers get `cleanFileForciblyEnable=true`. Otherwise they keep the generated setting, and may delete nothing.
    pub deletes_early: bool,
}

/// The lasting fault of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MinorityFault {
    /// Its process has ended, and its machine refuses connections.
    Down,
    /// Its machine has no power.
    Dark,
    /// Its process stands still.
    Frozen,
    /// It reaches only clients and name servers.
    Isolated,
    /// It gets no packet of the other replicas.
    Deaf,
    /// They get none of its packets.
    Mute,
    /// It reaches one of them.
    HalfConnected,
    /// Its disk hangs.
    Hanging,
    /// Another program takes all space of its disk, again and again.
    Crowded,
    /// It is killed and restarted every few seconds.
    Crashing,
}

/// The lasting state of a name server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NameServerFault {
    /// It works.
    Sound,
    /// It restarts from an old copy of its disk.
    Stale,
    /// It restarts with an empty disk.
    Blank,
    /// It restarts with the record of another group of this broker name.
    Foreign,
    /// It accepts connections, and answers nothing.
    Silent,
    /// Its process has ended.
    Gone,
}

/// The disk with which a replica returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RejoinDisk {
    /// Its own.
    OwnDisk,
    /// An empty one.
    EmptyDisk,
    /// An empty one at first, and its own after another restart.
    LateMount,
}

impl Liveness {
    pub(in crate::run) fn draw(rng: &mut Rng, is_generated: bool) -> Self {
        use MinorityFault::{
            Crashing, Crowded, Dark, Deaf, Down, Frozen, HalfConnected, Hanging, Isolated, Mute,
        };
        use NameServerFault::{Blank, Foreign, Gone, Silent, Sound, Stale};
        Self {
            outsider: one_of(
                rng,
                &[Down, Dark, Frozen, Isolated, Deaf, Mute, HalfConnected, Hanging, Crowded, Crashing],
            ),
            names: [(); 2].map(|()| one_of(rng, &[Sound, Stale, Blank, Foreign, Silent, Gone])),
            tears: rng.chance(50),
            comeback: one_of(rng, &[RejoinDisk::OwnDisk, RejoinDisk::EmptyDisk, RejoinDisk::LateMount]),
            deletes_early: !is_generated || rng.chance(60),
        }
    }
}

fn one_of<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    *rng.pick(choices).expect("there are choices")
}
