//! The server does not start sending a waiter's grant to a peer that has sent EOF (TR-10), and never
//! withdraws a frame from a live peer.

use super::{Invariant, Verdict, must};
use crate::engine::facts::{Event, Facts};

pub(crate) struct Departures;

impl Invariant for Departures {
    fn name(&self) -> &'static str {
        "departures"
    }

    fn check(&mut self, facts: &Facts, event: &Event) -> Verdict {
        match event {
            Event::Withdrawn { link, frame } if facts.sees_requests => {
                must!(facts.departed.contains(link), "{frame:?} was withdrawn from the live link {link}");
            }
            Event::TurnEnds { ended, .. } => {
                for (link, frame) in ended {
                    must!(
                        !facts.is_waiters_grant(*link, frame),
                        "{frame:?} is kept for link {link}, which has ended"
                    );
                }
            }
            _ => {}
        }
        Ok(())
    }
}
