//! Frames that cost the client nothing and bring no call further.
//!
//! Always true: a client that uses what it gets stays below the limit. It asks for more room, pings or gives up a call only as often as
//! the server sends something.

/// So many frames are free between two ticks of a connection's clock: a consumer may give up all its calls at once.
const FRAMES_MAX: u32 = 20_000;
/// Frames of a client that belong to one frame of an answer.
const FRAMES_PER_RESPONSE_FRAME: u32 = 8;

/// Counts the frames of one connection.
#[derive(Debug, Default)]
pub(super) struct FloodLimiter {
    frames: u32,
}

impl FloodLimiter {
    /// Counts a frame; false if there are too many.
    pub(super) fn try_count(&mut self) -> bool {
        self.frames += 1;
        self.frames <= FRAMES_MAX
    }

    /// Notes that the server sent a part of an answer.
    pub(super) fn credit_response_frame(&mut self) {
        self.frames = self.frames.saturating_sub(FRAMES_PER_RESPONSE_FRAME);
    }

    /// Called from time to time.
    pub(super) fn tick(&mut self) {
        self.frames = 0;
    }
}
