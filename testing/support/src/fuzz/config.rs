//! Configuration values, and the encodings of holds and commands.

use std::time::Duration;

use arbitrary::{Result, Unstructured};
use sha2::{Digest, Sha256};
use ticketing_proto::client::{AcquireOptions, Broker, BrokerConfig};
use ticketing_proto::id::Token;
use ticketing_proto::limits::{Lease, Limits, MAX_LEASE, MAX_WAIT, Wait, WorkBudget};
use ticketing_proto::lock::{Change, Holds};
use ticketing_proto::time::Instant;

/// Checks that accepted values are in range, that rejected ones have an error message, and that nothing
/// panics.
pub fn config(data: &[u8]) {
    written_holds(data);
    commands(data);
    // Input that is too short for a case is ignored.
    let _ = case(&mut Unstructured::new(data));
}

fn case(u: &mut Unstructured<'_>) -> Result<()> {
    durations(u.arbitrary()?);
    let limits: Limits = u.arbitrary()?;
    assert_eq!(limits.check().is_err(), limits.named().iter().any(|&(_, limit)| limit == 0));

    let addresses: Vec<&str> = u.arbitrary()?;
    let config = BrokerConfig { max_in_flight: u.arbitrary()?, ..BrokerConfig::new(addresses.clone(), 1) };
    match (Broker::new(Instant::ORIGIN, config.clone()), config.check()) {
        (Ok(mut broker), Ok(())) => {
            let options: AcquireOptions = u.arbitrary()?;
            if broker.acquire(Instant::ORIGIN, u.arbitrary()?, options).is_ok() {
                assert!(options.wait <= MAX_WAIT && options.lease <= MAX_LEASE, "{options:?}");
                assert!(options.min_work_budget <= MAX_LEASE, "{options:?}");
            }
        }
        (Err(error), Err(same)) => {
            assert_eq!(error, same);
            assert!(!error.to_string().is_empty());
        }
        (made, checked) => panic!("{made:?} and {checked:?} of {addresses:?}"),
    }
    Ok(())
}

/// `CD-1`, `CD-2`: rounded up, then checked, never clamped.
fn durations(span: Duration) {
    let up = span.as_nanos().div_ceil(1_000_000_000);
    assert_eq!(Wait::new(span).ok().map(|wait| u128::from(wait.secs())), (up <= 255).then_some(up));
    assert_eq!(
        Lease::new(span).ok().map(|lease| u128::from(lease.secs())),
        (1..=250).contains(&up).then_some(up)
    );
    assert_eq!(WorkBudget::new(span).is_ok(), span <= Duration::from_secs(250));
}

fn written_holds(data: &[u8]) {
    assert!(Holds::read(data, [1, 2]).is_err() || data.len() > 32, "there is a checksum");
    let sealed = [data, &Sha256::digest(data)].concat();
    if let Ok(holds) = Holds::read(&sealed, [1, 2]) {
        let mut written = Vec::new();
        holds.write(&mut written);
        assert_eq!(written, sealed, "the encoding is canonical");
    }
}

/// Applies the commands in `data` to two state machines with different hash seeds. Checks that each command's
/// encoding is canonical and that both machines agree.
fn commands(mut data: &[u8]) {
    let next = Token::new(7).expect("not 0");
    let [mut one, mut other] = [[1, 2], [3, 4]].map(|seed| Holds::new(next, seed));
    loop {
        let before = data;
        let Ok(command) = Change::read(&mut data) else { break };
        let mut written = Vec::new();
        command.write(&mut written);
        assert_eq!(written, before[..before.len() - data.len()], "the encoding is canonical");
        assert_eq!(one.apply_change(&command), other.apply_change(&command));
    }
    let [one, other] = [one, other].map(|holds| {
        let mut written = Vec::new();
        holds.write(&mut written);
        written
    });
    assert_eq!(one, other);
    assert!(Holds::read(&one, [5, 6]).is_ok());
}
