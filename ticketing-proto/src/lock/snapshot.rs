//! The encoding of [`Holds`].
//!
//! It starts with the format version (u8), the last token issued (u64) and the number of holds (u64). The
//! holds follow in token order, each with its token (u64), lease in seconds (u16) and keys. The SHA-256 of
//! all preceding bytes comes last. Deadlines are not stored; the reader computes its own.
//!
//! Version 2 is used only while an extended hold exists. It appends a kind (u8) to each hold. Kind 0 is a
//! base hold. Kind 1 is followed by the request id (16 bytes), the number of the latest renewal or 0 (u64),
//! the milliseconds from the grant to the end of the lease (u48), and the label's length (u8) and bytes.
//!
//! Version 3 is used only while a finished request id exists. It follows the holds of version 2 with the
//! number of those ids (u64) and the ids, oldest first.
//!
//! Version 4 is used only while a hold has a limit above 1. Such a hold has kind 2: the fields of kind 1, then
//! its limit (u16) and slot (u16).
//!
//! Version 5 is used only while a checkpoint exists. It follows the finished ids with the number of checkpoints
//! (u64), and the fields of each one's [command](super::Change::Checkpoint) in key order.
//!
//! Version 6 is used only while a checkpoint has job fields. Each checkpoint is preceded by its command's format (u8).

use alloc::vec::Vec;
use core::time::Duration;

use super::Checkpoints;
use super::encoding::{Format, Input, Malformed, Millis, rounded_up, write_keys, write_label};
use super::holds::Holds;
use super::record::{Extension, KeyId, Owner, Record, Terms};
use super::stream::{CHUNK_LEN, Reader, Writer};
use crate::id::Token;
use crate::key::{KeyRef, MAX_KEYS};
use crate::limits::LeaseSecs;
use crate::sharing::Limit;

impl<X: Default> Holds<X> {
    /// Appends the [encoding](Holds::write), with these `checkpoints` and each lease set to the time `left`,
    /// rounded up. Omits holds that have no time left.
    pub(super) fn write_with(
        &self,
        checkpoints: &Checkpoints,
        left: impl Fn(Record) -> Duration,
        mut writer: Writer<'_, '_>,
    ) {
        let mut count = 0_u64;
        let mut has_extended = false;
        let mut has_shared = false;
        for hold in self.unordered().filter(|&hold| !left(hold).is_zero()) {
            count += 1;
            has_extended |= self.extension(hold).is_some();
            has_shared |= self.shared_key(hold).is_some();
        }
        let format = self.format(has_extended, has_shared, checkpoints);
        let out = writer.item();
        out.push(format as u8);
        out.extend_from_slice(&self.last_given().to_be_bytes());
        out.extend_from_slice(&count.to_be_bytes());
        for hold in self.in_order() {
            let Some(lease) = rounded_up(left(hold)) else { continue };
            let out = writer.item();
            out.extend_from_slice(&hold.token.value().to_be_bytes());
            out.extend_from_slice(&lease.secs().to_be_bytes());
            write_keys(self.keys(&hold).iter().map(|&key| self.key(key).as_bytes()), out);
            if format >= Format::Extended {
                self.write_extension(hold, lease.duration().saturating_sub(left(hold)), out);
            }
        }
        if format >= Format::FinishedIds {
            writer.item().extend_from_slice(&(self.finished_len() as u64).to_be_bytes());
            self.tombstones.iter().for_each(|request| writer.item().extend_from_slice(&request.expose()));
        }
        if format >= Format::Checkpoints {
            checkpoints.write_section(&mut writer);
        }
        writer.finish();
    }

    /// Returns the lowest format that can express this state.
    fn format(&self, has_extended: bool, has_shared: bool, checkpoints: &Checkpoints) -> Format {
        match (self.finished_len(), has_extended) {
            _ if checkpoints.has_job_fields() => Format::Jobs,
            _ if !checkpoints.is_empty() => Format::Checkpoints,
            _ if has_shared => Format::Sharing,
            (0, false) => Format::Base,
            (0, true) => Format::Extended,
            _ => Format::FinishedIds,
        }
    }

    /// Appends the version 2 fields of a hold whose lease was rounded up by `rounding`.
    fn write_extension(&self, hold: Record, rounding: Duration, out: &mut Vec<u8>) {
        let Some(extension) = self.extension(hold) else { return out.push(0) };
        let (slot, limit) = self.share(hold);
        out.push(if limit.is_exclusive() { 1 } else { 2 });
        out.extend_from_slice(&extension.request.expose());
        out.extend_from_slice(&extension.renewal.map_or(0, Token::value).to_be_bytes());
        out.extend_from_slice(&Millis::new(extension.total.duration() + rounding).0);
        write_label(self.label(hold), out);
        if !limit.is_exclusive() {
            out.extend([limit.get(), slot].map(u16::to_be_bytes).as_flattened());
        }
    }
}

impl Holds {
    /// Appends the canonical encoding of all holds and the token counter. Equal states produce equal bytes.
    pub fn write(&self, out: &mut Vec<u8>) {
        self.write_with(&self.checkpoints, |hold| hold.lease.duration(), Writer::new(out, None));
    }

    /// Decodes holds from the whole of `bytes`. See [`new`](Self::new) for `hash_seed`.
    ///
    /// # Errors
    /// Returns [`Malformed`] for the first error found.
    pub fn read(bytes: &[u8], hash_seed: [u64; 2]) -> Result<Self, Malformed> {
        let mut chunks = bytes.chunks(CHUNK_LEN);
        Self::read_chunks(
            &mut |buffer| buffer.extend_from_slice(chunks.next().unwrap_or_default()),
            hash_seed,
        )
    }

    /// Like [`read`](Self::read), for an encoding that is not in memory. `fill` appends its next bytes to a
    /// buffer, or nothing at the end.
    #[doc(hidden)]
    pub fn read_chunks(fill: &mut dyn FnMut(&mut Vec<u8>), hash_seed: [u64; 2]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(fill);
        // Another version may have another checksum.
        let format = reader.format()?;
        let holds = Self::read_items(&mut reader, format, hash_seed);
        // Damage is the real cause of any other error.
        let trailing = reader.finish()?;
        let holds = holds?;
        if trailing > 0 {
            return Err(Malformed::Trailing { len: trailing });
        }
        if format != holds.format(holds.has_extended(), !holds.groups.is_empty(), &holds.checkpoints) {
            return Err(Malformed::HoldKind);
        }
        Ok(holds)
    }

    fn read_items(reader: &mut Reader<'_>, format: Format, hash_seed: [u64; 2]) -> Result<Self, Malformed> {
        let mut holds = Self::counting_from(reader.number()?, hash_seed);
        let mut previous = 0;
        for _ in 0..reader.number()? {
            previous = reader.item(|input| holds.read_hold(input, format, previous))?.value();
        }
        if format >= Format::FinishedIds {
            for _ in 0..reader.number()? {
                reader.item(|input| holds.read_finished(input))?;
            }
        }
        if format >= Format::Checkpoints {
            holds.checkpoints = Checkpoints::read_section(reader, format)?;
        }
        Ok(holds)
    }

    /// Adds the next hold and returns its token, which must be above `previous`.
    fn read_hold(
        &mut self,
        input: &mut Input<'_>,
        format: Format,
        previous: u64,
    ) -> Result<Token, Malformed> {
        let token = input.token_after(previous, self.last_given())?;
        let lease = input.lease()?;
        let keys = input.keys()?;
        let terms = match format {
            Format::Base => Terms::new(lease, Owner::Anonymous),
            _ => self.read_terms(input, format, token, lease)?,
        };
        let mut ids = [KeyId::NONE; MAX_KEYS];
        let ids = &mut ids[..keys.as_slice().len()];
        for (&key, id) in keys.as_slice().iter().zip(&mut *ids) {
            *id = self.add_key_for(key, token, terms.limit)?;
        }
        if let Some(slot) = terms.slot {
            let is_free = self.groups.is_free(ids[0], slot);
            if ids.len() > 1 || slot >= terms.limit.get() || !is_free {
                return Err(Malformed::Share);
            }
        }
        Ok(self.insert(ids, token, terms).token)
    }

    fn read_finished(&mut self, input: &mut Input<'_>) -> Result<(), Malformed> {
        self.tombstones.push(input.request()?, 0).ok_or(Malformed::RequestId)
    }

    /// Adds a key of the decoded hold `token`, and fails if its other holds do not admit that one.
    pub(super) fn add_key_for(
        &mut self,
        key: KeyRef<'_>,
        token: Token,
        limit: Limit,
    ) -> Result<KeyId, Malformed> {
        let key = self.add_key(self.look_up(key));
        let other = self.holder(key).filter(|_| !self.admits(key, limit));
        other.map_or(Ok(key), |hold| Err(Malformed::Twice { first: hold.token, second: token }))
    }

    /// Reads the fields of a hold that follow its keys.
    fn read_terms(
        &self,
        input: &mut Input<'_>,
        format: Format,
        token: Token,
        lease: LeaseSecs,
    ) -> Result<Terms, Malformed> {
        let is_shared = match input.array()? {
            [0] => return Ok(Terms::new(lease, Owner::Anonymous)),
            [1] => false,
            [2] if format >= Format::Sharing => true,
            _ => return Err(Malformed::HoldKind),
        };
        let request = input.request()?;
        let renewal = input.number()?;
        if self.find_request(request).is_some() {
            return Err(Malformed::RequestId);
        }
        if renewal != 0 && (renewal <= token.value() || renewal > self.last_given()) {
            return Err(Malformed::Token { token: renewal });
        }
        let renewal = Token::new(renewal);
        let total = Millis(input.array()?);
        let owner = Owner::Extended(Extension { request, renewal, total, is_resumed: false });
        let terms = Terms { label: input.label()?, ..Terms::new(lease, owner) };
        if !is_shared {
            return Ok(terms);
        }
        Ok(Terms { limit: input.limit()?, slot: Some(u16::from_be_bytes(input.array()?)), ..terms })
    }
}

#[cfg(test)]
mod tests {
    use sha2::{Digest, Sha256};

    use super::*;
    use crate::key::InvalidKeys;
    use crate::lock::{Command, Effect, Keys};
    use alloc::string::ToString;
    use core::assert_matches;

    fn token(value: u64) -> Token {
        Token::new(value).unwrap()
    }

    fn key(text: &str) -> KeyRef<'_> {
        KeyRef::new(text.as_bytes()).unwrap()
    }

    fn keys<'a>(names: &[&'a str]) -> Keys<'a> {
        Keys::set(names.iter().map(|name| key(name)).collect()).unwrap()
    }

    fn grant(holds: &mut Holds, names: &[&str], secs: u16) -> Effect {
        holds.apply(&Command::Grant { keys: keys(names), lease: LeaseSecs::new(secs).unwrap() })
    }

    fn release(holds: &mut Holds, token: u64, names: &[&str]) -> Effect {
        holds.apply(&Command::Release { keys: keys(names), token: self::token(token) })
    }

    fn encoded(holds: &Holds) -> Vec<u8> {
        let mut out = Vec::new();
        holds.write(&mut out);
        out
    }

    fn read(bytes: &[u8]) -> Result<Holds, Malformed> {
        Holds::read(bytes, [3, 4])
    }

    /// Appends the checksum to `content`.
    fn sealed(content: &[u8]) -> Vec<u8> {
        [content, &Sha256::digest(content)].concat()
    }

    /// Returns a state and its encoding without the checksum. It has holds 0x102 and 0x104, and its last
    /// token is 0x105.
    fn golden() -> (Holds, Vec<u8>) {
        let mut holds = Holds::new(token(0x101), [1, 2]);
        grant(&mut holds, &["gone"], 1);
        grant(&mut holds, &["b"], 30);
        grant(&mut holds, &["c", "gone"], 2);
        assert_eq!(release(&mut holds, 0x101, &["gone"]), Effect::Ended);
        assert_eq!(grant(&mut holds, &["gone", "gone-too"], 2), Effect::Granted(token(0x103)));
        assert_eq!(grant(&mut holds, &["d", "\u{e9}"], 65_535), Effect::Granted(token(0x104)));
        grant(&mut holds, &["c"], 5);
        assert_eq!(release(&mut holds, 0x103, &["gone", "gone-too"]), Effect::Ended);
        assert_eq!(release(&mut holds, 0x105, &["c"]), Effect::Ended);
        let content = [
            &[1][..],
            &[0, 0, 0, 0, 0, 0, 1, 5],
            &[0, 0, 0, 0, 0, 0, 0, 2],
            &[0, 0, 0, 0, 0, 0, 1, 2, 0, 30, 1, 1, b'b'],
            &[0, 0, 0, 0, 0, 0, 1, 4, 255, 255, 2, 1, b'd', 2, 0xc3, 0xa9],
        ];
        (holds, content.concat())
    }

    #[test]
    fn the_encoding_is_fixed() {
        let (holds, content) = golden();
        assert_eq!(encoded(&holds), sealed(&content));
        let none = encoded(&Holds::new(token(1), [1, 2]));
        assert_eq!(none[..17], [&[1][..], &[0; 16]].concat());
        // Computed with `sha256sum`.
        assert_eq!(none[17..25], [0xf0, 0xd2, 0x78, 0xea, 0xcb, 0xee, 0x4e, 0xea]);
    }

    #[test]
    fn holds_survive_a_round_trip() {
        let (before, content) = golden();
        let mut after = read(&sealed(&content)).unwrap();
        assert_eq!((after.len(), after.last_given()), (3, before.last_given()));
        let hold = after.hold(key("d")).unwrap();
        assert_eq!((hold.token, hold.lease.secs()), (token(0x104), 65_535));
        assert_eq!(after.hold(key("gone")), None);
        assert_eq!(encoded(&after), sealed(&content));
        assert_eq!(release(&mut after, 0x104, &["d"]), Effect::NotCurrent, "the token holds two keys");
        assert_eq!(release(&mut after, 0x104, &["d", "\u{e9}"]), Effect::Ended);
        assert_eq!(grant(&mut after, &["c"], 5), Effect::Granted(token(0x106)));
    }

    #[test]
    fn the_encoding_is_independent_of_history() {
        let (_, content) = golden();
        let mut other = Holds::new(token(0x102), [7, 8]);
        for (names, secs) in [(&["b"][..], 30), (&["x"], 1), (&["d", "\u{e9}"], 65_535), (&["y"], 1)] {
            grant(&mut other, names, secs);
        }
        release(&mut other, 0x105, &["y"]);
        release(&mut other, 0x103, &["x"]);
        assert_eq!(encoded(&other), sealed(&content));
    }

    #[test]
    fn many_holds_survive_a_round_trip() {
        let mut holds = Holds::new(token(1), [1, 2]);
        for number in 0..5000_u32 {
            grant(&mut holds, &[&number.to_string()], (number * 13 % 65_535 + 1) as u16);
        }
        for number in (0..5000_u32).filter(|number| number % 3 == 0) {
            release(&mut holds, u64::from(number) + 1, &[&number.to_string()]);
        }
        let bytes = encoded(&holds);
        assert_eq!(encoded(&read(&bytes).unwrap()), bytes);
    }

    #[test]
    fn an_exhausted_counter_survives_a_round_trip() {
        let mut holds = Holds::new(token(u64::MAX), [1, 2]);
        grant(&mut holds, &["k"], 1);
        let mut after = read(&encoded(&holds)).unwrap();
        assert_eq!(grant(&mut after, &["other"], 1), Effect::OutOfTokens);
        assert_eq!(grant(&mut after, &["other", "others"], 1), Effect::OutOfTokens);
        assert_eq!(grant(&mut after, &["k"], 1), Effect::Held(token(u64::MAX)));
        assert_eq!(after.len(), 1);
    }

    #[test]
    fn truncation_trailing_bytes_and_bit_flips_are_rejected() {
        let (_, content) = golden();
        let whole = sealed(&content);
        for len in 0..whole.len() {
            assert!(read(&whole[..len]).is_err(), "{len} bytes");
        }
        for len in 1..content.len() {
            assert_eq!(read(&sealed(&content[..len])).err(), Some(Malformed::Truncated), "{len} bytes");
        }
        let more = sealed(&[&content[..], &[0]].concat());
        assert_eq!(read(&more).err(), Some(Malformed::Trailing { len: 1 }));
        for bit in 8..8 * whole.len() {
            let mut bytes = whole.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(read(&bytes).err(), Some(Malformed::Checksum), "bit {bit}");
        }
    }

    #[test]
    fn each_decoding_error_has_a_message() {
        let error_after = |change: &dyn Fn(&mut Vec<u8>)| {
            let (_, mut content) = golden();
            change(&mut content);
            read(&sealed(&content)).err().unwrap()
        };
        // The first hold's token ends at byte 24, and the second one's at byte 37.
        let cases = [
            (
                error_after(&|bytes| bytes[0] = 9),
                "unsupported format version 9; this build reads versions 1 to 6",
            ),
            (error_after(&|bytes| bytes[16] = 3), "unexpected end of data"),
            (error_after(&|bytes| bytes[23..25].fill(0)), "token 0 is out of order"),
            (error_after(&|bytes| bytes[37] = 2), "token 258 is out of order"),
            (error_after(&|bytes| bytes[37] = 6), "token 262 is out of order"),
            (error_after(&|bytes| bytes[26] = 0), "lease out of range"),
            (error_after(&|bytes| bytes[42] = b'b'), "tokens 258 and 260 have the same key"),
            (error_after(&|bytes| bytes[29] = b' '), "the key has a space at byte 0; remove or replace it"),
        ];
        for (error, message) in cases {
            assert_eq!(error.to_string(), message);
        }
        let unordered = error_after(&|bytes| bytes[42] = 0xff);
        assert_matches!(unordered, Malformed::Keys(InvalidKeys::Key(_)));
        assert!(read(b"").is_err());
    }
}
