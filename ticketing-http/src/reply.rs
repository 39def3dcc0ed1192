//! The bodies of successful responses.

use serde::{Serialize, Serializer};
use serde_json::{Value, json};
use ticketing_proto::checkpoint::{Checkpoint, Failure};
use ticketing_proto::id::{RequestId, Token};
use ticketing_proto::key::Key;
use ticketing_proto::sharing::{Holder, KeyState};

/// The frequent replies have their own variants, because a [`Value`] allocates for each member.
#[derive(Debug, Serialize)]
#[serde(untagged)]
pub(crate) enum Reply {
    Granted {
        #[serde(serialize_with = "uuid")]
        request_id: RequestId,
        slot: Option<u16>,
        token: u64,
        #[serde(flatten)]
        validity: Validity,
    },
    Renewed(Validity),
    Released {
        released: bool,
    },
    Cancelled {
        cancelled: &'static str,
    },
    Other(Value),
}

/// The seconds from which a caller derives its deadline.
#[derive(PartialEq, Debug, Serialize)]
pub(crate) struct Validity {
    pub(crate) valid_for: f64,
    pub(crate) waited: f64,
}

/// Writes [`RequestId::expose_uuid`] without allocating.
fn uuid<S: Serializer>(id: &RequestId, serializer: S) -> Result<S::Ok, S::Error> {
    let mut text = *b"00000000-0000-0000-0000-000000000000";
    let digits = id.expose().into_iter().flat_map(|byte| [byte >> 4, byte & 15]);
    for (place, digit) in text.iter_mut().filter(|place| **place != b'-').zip(digits) {
        *place = b"0123456789abcdef"[usize::from(digit)];
    }
    serializer.serialize_str(str::from_utf8(&text).expect("the text is ASCII"))
}

impl Reply {
    /// Describes a checkpoint. Clients take the presence of the job fields to mean that the server stores them.
    pub(crate) fn checkpoint(checkpoint: &Checkpoint, has_job_fields: bool) -> Self {
        let failure = |failure: &Failure| {
            json!({
                "count": failure.count,
                "token": failure.token.map_or(0, Token::value),
                "time": failure.time,
                "label": failure.label.as_str(),
                "reason": failure.reason.as_str(),
            })
        };
        let mut body = json!({
            "number": checkpoint.number,
            "token": checkpoint.token.map_or(0, Token::value),
            "label": checkpoint.label.as_str(),
            "time": checkpoint.time,
        });
        if has_job_fields {
            body["due"] = checkpoint.due.into();
            body["last_success"] = checkpoint.last_success().into();
            body["started"] = checkpoint.is_started.into();
            body["failure"] = checkpoint.failure.as_deref().map(failure).into();
        }
        Self::Other(body)
    }
}

impl From<KeyState> for Reply {
    fn from(state: KeyState) -> Self {
        let holder = |holder: &Holder| {
            json!({
                "token": holder.token.value(),
                "slot": holder.slot,
                "limit": holder.limit.get(),
                "label": holder.label.as_str(),
                "age": holder.age.as_secs_f64(),
                "renews": holder.renews,
            })
        };
        Self::Other(json!({
            "holders": state.holders.iter().map(holder).collect::<Value>(),
            "holder_count": state.holder_count,
            "truncated": state.is_truncated(),
            "waiting": state.waiting,
            "needs": state.needs.iter().map(Key::as_str).collect::<Value>(),
            "version": state.version.to_string(),
        }))
    }
}
