//! Fields of the extended protocol (`XF-1`, `SH-11`). Its framing is that of [V3](super::v3).

use super::v3::Frame;

/// The feature bit of `EXTENSION.md`.
pub(crate) const EXTENSION: u16 = 1 << 0;
/// The feature bit of forwarding (`XP-1`).
pub(crate) const FORWARDING: u16 = 1 << 1;
/// The feature bit of `SHARING.md`.
pub(crate) const SHARING: u16 = 1 << 2;
/// Marks a connection over the limit (`XC-2`).
pub(crate) const RESTRICTED: u16 = 1 << 3;
/// The feature bit of `CHECKPOINTS.md`.
pub(crate) const CHECKPOINTS: u16 = 1 << 4;
/// Describes a server that shares its locks with no other (`XN-5`).
pub(crate) const STANDALONE: u16 = 1 << 5;
/// Describes a server without a secret (`XN-5`).
pub(crate) const NO_SECRET: u16 = 1 << 6;
/// The feature bit of `JOBS.md`.
pub(crate) const JOBS: u16 = 1 << 7;
/// The start of a nonce that contains an offer (`XN-1`).
pub(crate) const OFFER: &str = "Tkt-Ext_";

const BASE64URL: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

/// Encodes a 12-bit feature mask.
pub(crate) fn mask(features: u16) -> String {
    [features >> 6, features].map(|digit| char::from(BASE64URL[usize::from(digit % 64)])).iter().collect()
}

/// Returns the features that a nonce offers, or 0 if it contains no offer.
pub(crate) fn offered(nonce: &[u8]) -> u16 {
    let digit = |at: usize| {
        let byte = nonce.strip_prefix(OFFER.as_bytes())?.get(at)?;
        BASE64URL.iter().position(|other| other == byte).map(|digit| digit as u16)
    };
    digit(0).zip(digit(1)).map_or(0, |(high, low)| high << 6 | low)
}

/// Encodes a key or a label.
pub(crate) fn with_length(bytes: &[u8]) -> Vec<u8> {
    [&[bytes.len() as u8], bytes].concat()
}

/// The unread fields of a frame. Each method returns `None` if too few bytes remain.
struct Fields<'a>(&'a [u8]);

impl Fields<'_> {
    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.0.split_off(..N)?.try_into().ok()
    }

    fn u8(&mut self) -> Option<u8> {
        self.array().map(u8::from_be_bytes)
    }

    fn u16(&mut self) -> Option<u16> {
        self.array().map(u16::from_be_bytes)
    }

    fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_be_bytes)
    }

    fn u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_be_bytes)
    }

    fn text(&mut self) -> Option<Vec<u8>> {
        let len = self.u8()?;
        self.0.split_off(..usize::from(len)).map(<[u8]>::to_vec)
    }

    fn keys(&mut self) -> Option<Vec<Vec<u8>>> {
        (0..self.u8()?).map(|_| self.text()).collect()
    }

    fn holders(&mut self) -> Option<Vec<Holder>> {
        let mut holders = Vec::new();
        while !self.0.is_empty() {
            holders.push(Holder {
                token: self.u64()?,
                slot: self.u16()?,
                limit: self.u16()?,
                age_ms: self.u64()?,
                flags: self.u8()?,
                label: self.text()?,
            });
        }
        Some(holders)
    }
}

/// A request. Fields that its op lacks have their default value.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Request {
    pub(crate) op: u8,
    pub(crate) id: u64,
    /// 1 for an `A`.
    pub(crate) limit: u16,
    pub(crate) stamp: u32,
    pub(crate) request_id: [u8; 16],
    pub(crate) attempt: u16,
    pub(crate) wait: u16,
    pub(crate) lease: u8,
    pub(crate) label: Vec<u8>,
    pub(crate) keys: Vec<Vec<u8>>,
    pub(crate) position: Option<[u8; 16]>,
    pub(crate) token: u64,
    /// The id of the request that a `W` or `X` refers to.
    pub(crate) target: u64,
    pub(crate) version: Option<[u8; 16]>,
}

impl Request {
    /// Decodes a frame, or returns `None` if a server would close the connection for it (`XF-3`).
    pub(crate) fn decode(frame: &Frame) -> Option<Self> {
        let mut fields = Fields(&frame.fields);
        let mut it = Self { op: frame.op, id: frame.id.filter(|&id| id != 0)?, ..Self::default() };
        match frame.op {
            b'A' | b'G' => {
                it.limit = if frame.op == b'G' { fields.u16()? } else { 1 };
                it.stamp = fields.u32()?;
                it.request_id = fields.array()?;
                it.attempt = fields.u16()?;
                it.wait = fields.u16()?;
                it.lease = fields.u8()?;
                it.label = fields.text()?;
                it.keys = fields.keys()?;
                it.position = fields.array();
            }
            b'R' => {
                it.token = fields.u64()?;
                it.keys = vec![fields.text()?];
            }
            b'K' => {
                it.request_id = fields.array()?;
                it.token = fields.u64()?;
                it.lease = fields.u8()?;
                it.keys = vec![fields.text()?];
            }
            b'C' => it.request_id = fields.array()?,
            b'W' => {
                it.request_id = fields.array()?;
                it.target = fields.u64()?;
                it.token = fields.u64()?;
            }
            b'O' => {
                it.wait = fields.u16()?;
                it.keys = vec![fields.text()?];
                it.version = fields.array();
            }
            b'X' => it.target = fields.u64()?,
            b'P' => {}
            _ => return None,
        }
        fields.0.is_empty().then_some(it)
    }
}

/// A hold, as `D` and `O` describe it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Holder {
    pub(crate) token: u64,
    pub(crate) slot: u16,
    pub(crate) limit: u16,
    pub(crate) age_ms: u64,
    /// Bit 0: the hold has been renewed.
    pub(crate) flags: u8,
    pub(crate) label: Vec<u8>,
}

impl Holder {
    pub(crate) fn encode(&self) -> Vec<u8> {
        [
            &self.token.to_be_bytes()[..],
            &self.slot.to_be_bytes(),
            &self.limit.to_be_bytes(),
            &self.age_ms.to_be_bytes(),
            &[self.flags],
            &with_length(&self.label),
        ]
        .concat()
    }
}

/// The fields of the reply `D` (`SH-13`).
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Blocker {
    pub(crate) key: Vec<u8>,
    pub(crate) holds: u16,
    pub(crate) waiters: u32,
    /// Bit 0: the key is reserved.
    pub(crate) flags: u8,
    pub(crate) holder: Option<Holder>,
}

impl Blocker {
    pub(crate) fn decode(fields: &[u8]) -> Option<Self> {
        let mut fields = Fields(fields);
        let key = fields.text()?;
        let holds = fields.u16()?;
        let waiters = fields.u32()?;
        let flags = fields.u8()?;
        let mut holders = fields.holders().filter(|holders| holders.len() == usize::from(holds > 0))?;
        Some(Self { key, holds, waiters, flags, holder: holders.pop() })
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        [
            &with_length(&self.key)[..],
            &self.holds.to_be_bytes(),
            &self.waiters.to_be_bytes(),
            &[self.flags],
            &self.holder.as_ref().map_or_default(Holder::encode),
        ]
        .concat()
    }
}

/// The fields of the reply `O` (`WA-1`).
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct KeyState {
    pub(crate) version: [u8; 16],
    pub(crate) holds: u16,
    pub(crate) waiters: u32,
    pub(crate) needs: Vec<Vec<u8>>,
    pub(crate) holders: Vec<Holder>,
}

impl KeyState {
    pub(crate) fn decode(fields: &[u8]) -> Option<Self> {
        let mut fields = Fields(fields);
        Some(Self {
            version: fields.array()?,
            holds: fields.u16()?,
            waiters: fields.u32()?,
            needs: fields.keys()?,
            holders: fields.holders()?,
        })
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        [
            &self.version[..],
            &self.holds.to_be_bytes(),
            &self.waiters.to_be_bytes(),
            &super::v3::set(&self.needs.iter().map(Vec::as_slice).collect::<Vec<_>>()),
            &self.holders.iter().flat_map(Holder::encode).collect::<Vec<_>>(),
        ]
        .concat()
    }

    /// Returns the tokens of the listed holders.
    pub(crate) fn tokens(&self) -> Vec<u64> {
        self.holders.iter().map(|holder| holder.token).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `XN-1`, `SH-10`
    #[test]
    fn masks_match_the_specification() {
        assert_eq!([EXTENSION, EXTENSION | SHARING, 0xfff].map(mask), ["AB", "AF", "__"]);
        assert_eq!(
            [&b"Tkt-Ext_AHxyz"[..], b"Tkt-Ext_BA", b"Tkt-Ext_A", b"AHxyz"].map(offered),
            [7, 64, 0, 0]
        );
    }

    #[test]
    fn a_request_with_missing_or_extra_bytes_is_malformed() {
        let query =
            |len| Request::decode(&Frame::new(b'O', 1, [&b"\0\x05\x01k"[..], &vec![9; len]].concat()));
        assert_eq!(query(0).map(|query| (query.wait, query.version)), Some((5, None)));
        assert_eq!(query(16).and_then(|query| query.version), Some([9; 16]));
        assert_eq!((query(15), query(17)), (None, None));
    }
}
