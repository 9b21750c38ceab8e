//! Allocates free ports for servers that listen on several neighbouring ones. Invariant: no port is handed out twice.

use std::collections::HashSet;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::ops::Range;

use rustix::io::{FdFlags, fcntl_setfd};
use rustix::net::{AddressFamily, SocketType, bind, socket, sockopt};

use crate::error::{Error, Result};

/// The search range. It is below the ephemeral ports, so that the system does not take one between the check and the
/// server's start.
const RANGE: Range<u16> = 12_005..29_995;
const STEP: usize = 10;

/// Hands out free ports, each only once.
#[derive(Debug)]
pub struct PortAllocator {
    taken: HashSet<u16>,
    /// The step of [`RANGE`] at which the next search begins.
    next: usize,
    is_free: fn(u16) -> bool,
}

impl Default for PortAllocator {
    fn default() -> Self {
        Self::with_probe(is_free)
    }
}

impl PortAllocator {
    /// An allocator with a substitute for [`is_free`], for tests: real ports change while a test runs.
    pub fn with_probe(is_free: fn(u16) -> bool) -> Self {
        // Concurrent processes start their searches at different ports.
        Self { taken: HashSet::new(), next: std::process::id() as usize * 31, is_free }
    }

    /// Takes a port that is free together with the ports at the offsets in `neighbours`. Tries the `preferred` ports
    /// first.
    pub fn take(&mut self, preferred: impl IntoIterator<Item = u16>, neighbours: &[i16]) -> Result<u16> {
        if let Some(port) = preferred.into_iter().find(|port| self.claim(*port, neighbours)) {
            return Ok(port);
        }
        let steps = RANGE.len() / STEP;
        let mut candidates = RANGE.step_by(STEP).cycle().skip(self.next % steps).take(steps);
        let found = candidates.find(|port| {
            self.next += 1;
            self.claim(*port, neighbours)
        });
        found.ok_or(Error::NoPorts)
    }

    fn claim(&mut self, port: u16, neighbours: &[i16]) -> bool {
        let near = neighbours.iter().map(|distance| port.checked_add_signed(*distance));
        let Some(all) = std::iter::once(Some(port)).chain(near).collect::<Option<Vec<u16>>>() else {
            return false;
        };
        let all_free =
            all.iter().all(|port| *port != 0 && !self.taken.contains(port) && (self.is_free)(*port));
        if all_free {
            self.taken.extend(all);
        }
        all_free
    }
}

/// Whether a server can listen on `port` now.
///
/// The probe binds but does not listen. A child that another thread is spawning inherits every socket until its `exec`,
/// and an inherited listener would block the server.
pub fn is_free(port: u16) -> bool {
    let probe = || {
        let socket = socket(AddressFamily::INET, SocketType::STREAM, None)?;
        fcntl_setfd(&socket, FdFlags::CLOEXEC)?;
        sockopt::set_socket_reuseaddr(&socket, true)?;
        bind(&socket, &SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, port))
    };
    probe().is_ok()
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_port_in_use_is_skipped() {
        let busy = TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap();
        let usual = busy.local_addr().unwrap().port();
        let mut ports = PortAllocator::default();
        let first = ports.take([usual], &[]).unwrap();
        assert_ne!(first, usual);
        assert_ne!(ports.take([first], &[]).unwrap(), first, "a port is handed out once");
    }

    #[test]
    fn a_port_is_taken_together_with_its_neighbours() {
        let mut ports = PortAllocator::with_probe(|port| [98, 100, 200].contains(&port));
        assert_eq!(ports.take([200, 100], &[-2]).unwrap(), 100);
        assert_matches!(ports.take([98], &[]), Err(Error::NoPorts));
    }
}
