//! Leader election: of all processes that run this program, at most one works at a time.
//!
//! Each candidate puts its own address in the lock's label, and watches the lock to learn the leader's.
//!
//! ```console
//! $ TICKETING_SECRET=... cargo run -p ticketing-tokio --example leader -- 127.0.0.1:5225 10.0.0.1:8080
//! ```

use std::error::Error;
use std::time::Duration;
use std::{env, io};

use ticketing_tokio::{CallError, Client, ClientBuilder, LockOptions, Secret, Ticket, Token};
use tokio::time::sleep;

const KEY: &str = "scheduler/leader";

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    // The client logs outages and lost terms.
    tracing_subscriber::fmt().with_writer(io::stderr).init();
    let mut arguments = env::args().skip(1);
    let addresses = arguments.next().unwrap_or_else(|| "127.0.0.1:5225".into());
    // The address at which followers can reach this process.
    let name = arguments.next().unwrap_or_else(|| format!("worker-{}:8080", std::process::id()));
    let secret = Secret::new(env::var("TICKETING_SECRET").unwrap_or_default().into_bytes());
    let client = ClientBuilder::new().address(addresses).secret(secret).build()?;

    let options = LockOptions::renewing().lease(Duration::from_secs(15)).label(&name);
    let report = |leader: Option<(&str, Token)>| match leader {
        Some((address, token)) => println!("the leader is at {address}, token {token}"),
        None => println!("there is no leader"),
    };
    tokio::select! {
        result = follow(&client, report) => result?,
        result = client.campaign(KEY, &options, lead) => result?,
        result = tokio::signal::ctrl_c() => result?,
    }
    // Send the release of the dropped ticket, so that a successor need not wait for the lease.
    client.close().await;
    Ok(())
}

/// Does the leader's work. Losing the lock cancels it.
async fn lead(ticket: &Ticket) -> io::Result<()> {
    loop {
        // Send the token with every write, so that the resource can reject a deposed leader.
        println!("this process is the leader, token {}", ticket.token());
        sleep(Duration::from_secs(1)).await;
    }
}

/// Calls `on_change` with the leader's address and token, now and whenever the leader changes.
async fn follow(client: &Client, on_change: impl Fn(Option<(&str, Token)>)) -> Result<(), CallError> {
    let mut watch = client.watch(KEY).report_stale();
    while let Some(state) = watch.next().await {
        match state {
            Err(error @ CallError::Stale) => eprintln!("{error}"),
            state => on_change(state?.holders.first().map(|leader| (leader.label.as_str(), leader.token))),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use ticketing_tokio::{Server, ServerConfig, fresh_tokens};
    use tokio::sync::{mpsc, oneshot};

    use super::*;

    async fn start_server() -> impl Fn() -> Client {
        let config = ServerConfig::new(Secret::default(), fresh_tokens().unwrap());
        let server = Server::bind("127.0.0.1:0", config).await.unwrap();
        let address = server.local_addrs()[0].to_string();
        tokio::spawn(server.serve());
        move || ClientBuilder::new().address(address.as_str()).build().unwrap()
    }

    #[tokio::test]
    async fn a_follower_learns_the_leaders_address_and_the_vacancy() {
        let connect = start_server().await;
        let (follower, candidate) = (connect(), connect());
        let (changed, leaders) = tokio::sync::watch::channel(None);
        let report = |leader: Option<(&str, Token)>| {
            changed.send_replace(leader.map(|(address, token)| (address.to_owned(), token)));
        };
        // The candidate resigns once the follower knows its address.
        let lead = async |ticket: &Ticket| {
            let expected = Some(("10.0.0.1:8080".to_owned(), ticket.token()));
            leaders.clone().wait_for(|leader| *leader == expected).await.map(drop)
        };
        let election = async {
            candidate.campaign(KEY, &LockOptions::renewing().label("10.0.0.1:8080"), lead).await.unwrap();
            leaders.clone().wait_for(Option::is_none).await.unwrap();
        };
        tokio::select! {
            result = follow(&follower, report) => panic!("the watch ended: {result:?}"),
            result = tokio::time::timeout(Duration::from_secs(50), election) => result.unwrap(),
        }
    }

    #[tokio::test]
    async fn a_spawned_task_can_campaign_with_a_borrowing_closure() {
        let connect = start_server().await;
        let client = connect();
        let (elected, mut elections) = mpsc::unbounded_channel();
        let candidate = tokio::spawn(async move {
            let name = "a".to_owned();
            client.campaign(KEY, &LockOptions::renewing(), async |_| elected.send(name.clone())).await
        });
        tokio::time::timeout(Duration::from_secs(50), candidate).await.unwrap().unwrap().unwrap();
        assert_eq!(elections.recv().await.unwrap(), "a");
    }

    #[tokio::test]
    async fn a_deposed_leader_stops_working_and_campaigns_again() {
        let connect = start_server().await;
        let (elected, mut elections) = mpsc::unbounded_channel();
        let candidate = async |name: &'static str| {
            let lead = async |ticket: &Ticket| {
                let (resign, resigned) = oneshot::channel::<()>();
                elected.send((name, ticket.token(), resign)).unwrap();
                resigned.await
            };
            connect()
                .campaign(KEY, &LockOptions::renewing().lease(Duration::from_secs(6)), lead)
                .await
                .unwrap();
        };
        let operator = async {
            let (first, first_token, mut work) = elections.recv().await.unwrap();
            connect().release(KEY, first_token).unwrap().await.unwrap();
            work.closed().await;
            let (second, second_token, resign) = elections.recv().await.unwrap();
            assert!(second != first && second_token > first_token);
            assert!(elections.is_empty());
            resign.send(()).unwrap();
            let (third, third_token, resign) = elections.recv().await.unwrap();
            assert!(third == first && third_token > second_token);
            resign.send(()).unwrap();
        };
        let all = async { tokio::join!(candidate("a"), candidate("b"), operator) };
        tokio::time::timeout(Duration::from_secs(50), all).await.unwrap();
    }
}
