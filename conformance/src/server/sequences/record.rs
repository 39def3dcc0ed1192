//! The model of one key's checkpoint and job results (`CP-2`, `JB-15`).

use super::step::{Report, RunResult};
use crate::wire::extended::with_length;

/// The hold that stored a number or a failure, and the time that it reported.
#[derive(Clone, PartialEq, Eq, Hash, Default)]
struct Author {
    token: u64,
    time: u64,
    label: Vec<u8>,
}

impl Author {
    fn encode(&self) -> Vec<u8> {
        [&self.token.to_be_bytes()[..], &self.time.to_be_bytes(), &with_length(&self.label)].concat()
    }
}

#[derive(Clone, PartialEq, Eq, Hash, Default)]
pub(super) struct Record {
    pub(super) number: u64,
    author: Author,
    due: u64,
    last_success: u64,
    is_started: bool,
    failures: u32,
    /// The latest failure and its reason.
    failure: Option<(Author, Vec<u8>)>,
}

impl Record {
    /// Returns the records that may result from a report by the hold with this token and label.
    pub(super) fn after(&self, report: &Report, token: u64, label: Vec<u8>) -> Vec<Self> {
        let Report { number, time, due, .. } = *report;
        let author = Author { token, time, label };
        let has_started = self.is_started && self.author.token == token;
        let with_due = Self { due: if self.due == 0 { due } else { self.due }, ..self.clone() };
        if number == 0 {
            return vec![with_due];
        }
        if number < self.number || (number == self.number && !has_started) {
            return vec![self.clone()];
        }
        match report.result.unwrap_or(RunResult::Success) {
            RunResult::Success => vec![Self { number, author, due, last_success: time, ..Self::default() }],
            RunResult::Start if number == self.number => vec![self.clone()],
            RunResult::Start => {
                let started = Self { number, author, due, is_started: true, ..self.clone() };
                let interrupted = started.with_failure(self.author.clone(), b"interrupted".to_vec());
                match self.is_started {
                    false => vec![started],
                    // A server may also let a hold interrupt its own run, or count no interruption for a hold
                    // that has already failed.
                    true if has_started || self.has_failed(self.author.token) => vec![interrupted, started],
                    true => vec![interrupted],
                }
            }
            RunResult::Failure => {
                let is_repeat = self.has_failed(token);
                let failed =
                    if is_repeat { with_due } else { with_due.with_failure(author, report.reason()) };
                let mut records =
                    vec![Self { is_started: self.is_started && !has_started, ..failed.clone() }];
                // A server may also let the failure of a higher number clear the start, or let a hold's second
                // failure clear the start and store the due time.
                records.extend((number > self.number).then_some(failed));
                records.extend(is_repeat.then(|| self.clone()));
                records
            }
        }
    }

    /// Returns whether a run is started, whether the hold with this token started it, and whether it failed.
    pub(super) fn status(&self, token: u64) -> [bool; 3] {
        [self.is_started, self.is_started && self.author.token == token, self.has_failed(token)]
    }

    fn has_failed(&self, token: u64) -> bool {
        self.failure.as_ref().is_some_and(|(author, _)| author.token == token)
    }

    fn with_failure(&self, author: Author, reason: Vec<u8>) -> Self {
        Self { failures: self.failures + 1, failure: Some((author, reason)), ..self.clone() }
    }

    /// Encodes the fields of the reply `V` or `J`.
    pub(super) fn encode(&self, op: u8) -> Vec<u8> {
        let mut fields = [&self.number.to_be_bytes()[..], &self.author.encode()].concat();
        if op == b'V' {
            return fields;
        }
        fields.extend(self.due.to_be_bytes());
        fields.extend(self.last_success.to_be_bytes());
        fields.push(self.is_started.into());
        fields.extend(self.failures.to_be_bytes());
        if let Some((author, reason)) = &self.failure {
            fields.extend(author.encode());
            fields.extend(with_length(reason));
        }
        fields
    }
}
