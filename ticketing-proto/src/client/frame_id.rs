//! Correlation IDs of extended frames.

/// The ID of an extended frame. The low two bits name the component that sent it, so each component can
/// number its frames independently.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum FrameId {
    Copy(u64),
    Call(u64),
    Release(u64),
    Probe,
}

impl FrameId {
    pub(super) const fn encode(self) -> u64 {
        match self {
            Self::Copy(number) => number << 2,
            Self::Call(number) => number << 2 | 1,
            Self::Release(number) => number << 2 | 2,
            Self::Probe => 3,
        }
    }

    pub(super) const fn decode(id: u64) -> Option<Self> {
        match (id & 3, id >> 2) {
            (3, 0) => Some(Self::Probe),
            (3, _) | (_, 0) => None,
            (0, number) => Some(Self::Copy(number)),
            (1, number) => Some(Self::Call(number)),
            (_, number) => Some(Self::Release(number)),
        }
    }
}
