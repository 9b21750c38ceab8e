//! Limits frames that are cheap for a client to send and advance no call.
//!
//! A well-behaved client stays below the limit: its window updates, pings and cancellations are proportional to what
//! the server sends.

/// The allowance between two calls of `tick`; large, because a consumer may cancel all its calls at once.
const FRAMES_MAX: u32 = 20_000;
/// The extra allowance for each response frame.
const FRAMES_PER_RESPONSE_FRAME: u32 = 8;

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

    pub(super) fn credit_response_frame(&mut self) {
        self.frames = self.frames.saturating_sub(FRAMES_PER_RESPONSE_FRAME);
    }

    /// Resets the count; called periodically.
    pub(super) fn tick(&mut self) {
        self.frames = 0;
    }
}
