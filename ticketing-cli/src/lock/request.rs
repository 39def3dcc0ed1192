//! Turns the command line into the keys and options of an acquire.

use std::time::Duration;

use nix::unistd::{Pid, User, geteuid, gethostname};
use ticketing_proto::key::{KeyRef, MAX_KEYS};
use ticketing_proto::label::MAX_LABEL_LEN;
use ticketing_tokio::LockOptions;

use super::args::LockArgs;
use super::plan::Plan;
use crate::exit::Failure;

/// How long to wait past the deadline for a reply, so that an ordinary timeout is definite (`CA-12`).
const RESPONSE_GRACE: Duration = Duration::from_millis(4500);

/// A validated acquire.
#[derive(Debug)]
pub(crate) struct Request {
    /// The distinct keys, starting with the positional one. Never empty.
    pub(crate) keys: Vec<String>,
    pub(crate) options: LockOptions,
    /// A requested feature that the base protocol lacks.
    pub(crate) extended_feature: Option<&'static str>,
    /// The option that lets others hold the key too.
    pub(crate) sharing_option: Option<&'static str>,
    /// The label, unless the user chose one.
    pub(crate) default_label: Option<String>,
    /// The acquire to make instead if the server cannot renew.
    pub(crate) fallback: Option<Box<Fallback>>,
}

/// An acquire with a fixed lease.
#[derive(Debug)]
pub(crate) struct Fallback {
    pub(crate) plan: Plan,
    options: LockOptions,
}

impl Fallback {
    /// Returns the options, less the whole seconds of the wait that have `elapsed`.
    pub(crate) fn options_after(&self, elapsed: Duration) -> LockOptions {
        let wait = self.plan.wait.as_secs();
        let left = wait.saturating_sub(elapsed.as_secs()).max(wait.min(1));
        self.options.clone().wait(Duration::from_secs(left))
    }
}

impl Request {
    /// Validates the keys and the label. The default label names the process `holder`.
    pub(crate) fn new(key: Option<&str>, args: &LockArgs, plan: Plan, holder: Pid) -> Result<Self, Failure> {
        let mut keys = Vec::new();
        for key in key.map(str::to_owned).into_iter().chain(args.keys.iter().cloned()) {
            KeyRef::for_client(&key).map_err(Failure::usage)?;
            if !keys.contains(&key) {
                keys.push(key);
            }
            if keys.len() > MAX_KEYS {
                return Err(Failure::usage(format_args!(
                    "too many keys; a lock can have at most {MAX_KEYS}"
                )));
            }
        }
        let sharing = args.limit().filter(|(limit, _)| !limit.is_exclusive());
        let sharing_option = sharing.map(|(_, option)| option);
        if let Some(option) = sharing_option.filter(|_| keys.len() > 1) {
            return Err(Failure::usage(format_args!(
                "{option} cannot be used with several keys, which can only be locked exclusively"
            )));
        }
        let has_label = args.label.as_ref().is_some_and(|label| !label.is_empty());
        let features = [(plan.renews, "renewal"), (keys.len() > 1, "--key"), (has_label, "--label")];
        let extended_feature = features.into_iter().find_map(|(is_used, name)| is_used.then_some(name));
        if let Some(feature) = sharing_option.or(extended_feature).filter(|_| args.base_protocol) {
            return Err(Failure::usage(format_args!("{feature} cannot be used with --base-protocol")));
        }
        // An immediate attempt already has 5 s for its reply (`CA-6`).
        let grace = if plan.wait.is_zero() { Duration::ZERO } else { RESPONSE_GRACE };
        let options = LockOptions::new(plan.budget)
            .wait(plan.wait)
            .lease(plan.lease)
            .response_grace(grace)
            .await_first_reply();
        let default_label = args.label.is_none().then(|| default_label(holder));
        let mut options = match args.label.as_deref() {
            None => options.label_if_supported(default_label.as_deref().unwrap_or_default()),
            Some("") => options,
            Some(label) if label.len() <= MAX_LABEL_LEN => options.label(label),
            Some(label) => {
                let len = label.len();
                return Err(Failure::usage(format_args!(
                    "--label has {len} bytes; the limit is {MAX_LABEL_LEN}"
                )));
            }
        };
        if plan.renews {
            options = options.auto_renew();
        }
        if let Some(max_hold) = plan.max_hold {
            options = options.max_hold(max_hold);
        }
        if let Some((limit, _)) = sharing {
            options = options.limit(limit.get().into());
        }
        let options = options.explain_timeout();
        Ok(Self { keys, options, extended_feature, sharing_option, default_label, fallback: None })
    }

    /// Makes the acquire use the fixed lease of `plan` if the server cannot renew.
    pub(crate) fn or_fixed(self, args: &LockArgs, plan: Plan, holder: Pid) -> Result<Self, Failure> {
        let Self { options, extended_feature, .. } = Self::new(Some(self.key()), args, plan, holder)?;
        Ok(Self { extended_feature, fallback: Some(Fallback { plan, options }.into()), ..self })
    }

    pub(crate) const fn may_wait(&self) -> bool {
        !self.options.acquire_options().wait.is_zero()
    }

    /// Returns the first key, which names the lock in messages.
    pub(crate) fn key(&self) -> &str {
        &self.keys[0]
    }
}

fn default_label(holder: Pid) -> String {
    let uid = geteuid();
    let user = User::from_uid(uid).ok().flatten().map_or_else(|| uid.to_string(), |user| user.name);
    format!("{user}@{} pid {holder}", gethostname().unwrap_or_default().to_string_lossy())
}
