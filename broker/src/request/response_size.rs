//! How many messages fit into one response.

use protocol::frame::FRAME_BYTES_MAX;

/// The longest stored message that fits into a frame beside the header of a pull's response.
pub(crate) const RECORD_BYTES_MAX: usize = FRAME_BYTES_MAX - 512;

/// The most bytes of several messages. The rest of the frame is for the header, and for the properties that a delivery adds.
const BATCH_BYTES_MAX: usize = FRAME_BYTES_MAX - (1 << 20);

/// Whether `more` bytes of messages fit into a response that already has `used` bytes. The first message always fits.
pub(crate) fn fits_response(used: usize, more: usize) -> bool {
    used == 0 || used + more <= BATCH_BYTES_MAX
}
