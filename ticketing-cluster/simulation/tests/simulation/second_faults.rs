//! x
use std::time::Duration;

use ticketing_simulation::plan::{Fault, Plan};
use ticketing_simulation::world::run;

use crate::bad_links::{BAD, END, Faults, acquires, plan};
use crate::{ms, number};

fn second(name: &str, nodes: u64) -> Faults {
    let node = nodes;
    let at = ms(8000);
    let disk = |node, t: u64| (at, Fault::SlowDisk { node, sync_time: ms(t)..=ms(t), lasts: END });
    let (kind, n) = name.split_once(':').map_or((name, 0), |(k, n)| (k, n.parse().unwrap()));
    match kind {
        "none" => vec![],
        "disk" => vec![disk(node, n)],
        "alldisk" => (1..=nodes).map(|id| disk(id, n)).collect(),
        "pause" => vec![(at, Fault::Freeze { node, lasts: END })],
        "pauses" => (8000..60000)
            .step_by(n as usize * 4)
            .map(|at| (ms(at), Fault::Freeze { node, lasts: ms(n) }))
            .collect(),
        "stop" => vec![(at, Fault::Shutdown { node, lasts: END })],
        "cutin" => vec![(at, Fault::Cut { from: n, to: node, lasts: END })],
        "cutout" => vec![(at, Fault::Cut { from: node, to: n, lasts: END })],
        _ => panic!(),
    }
}

fn first(name: &str, nodes: u64) -> Faults {
    let (kind, n) = name.split_once(':').map_or((name, 0), |(k, n)| (k, n.parse().unwrap()));
    let slow = |from, at| (at, Fault::SlowLink { from, to: 1, by: ms(n), lasts: END });
    match kind {
        "loss" => Fault::lossy_node(1, nodes, n, END).map(|f| (BAD, f)).collect(),
        "both" => (2..=nodes)
            .flat_map(|o| [(1, o), (o, 1)])
            .map(|(from, to)| (BAD, Fault::Loss { from, to, percent: n, lasts: END }))
            .collect(),
        "slow" => (2..=nodes).map(|from| slow(from, BAD)).collect(),
        "stagger" => (2..=nodes).map(|from| slow(from, BAD + ms(1300) * (from as u32 - 2))).collect(),
        "minority" => (2..=3).map(|from| slow(from, BAD)).collect(),
        _ => panic!(),
    }
}

#[test]
fn sweep() {
    let list = |v: &str| std::env::var(v).unwrap().split(' ').map(str::to_owned).collect::<Vec<_>>();
    for nodes in list("N") {
        let nodes: u64 = nodes.parse().unwrap();
        for a in list("A") {
            for b in list("B") {
                print!("{nodes} {a:10} {b:12}");
                for seed in 0..number("S").unwrap_or(2) {
                    let end = ms(number("END").unwrap_or(60000));
                    let loads = vec![acquires(number("R").unwrap_or(5) as u32, BAD..end)];
                    let mut p = Plan {
                        nodes,
                        seed,
                        loads,
                        calm_from: end,
                        ..plan([first(&a, nodes), second(&b, nodes)].concat())
                    };
                    p.jobs[0].lasts = end - ms(5000);
                    if let Some(s) = number("SY") {
                        p.sync_time = ms(s / 4)..=ms(s);
                    }
                    let r = run(&p, false);
                    let mut l: Vec<Duration> = r.latencies.clone();
                    l.sort();
                    let q = |p: usize| l[(l.len() - 1) * p / 100].as_millis();
                    let last = r.leaders.last().unwrap();
                    print!(
                        " | t{:<2} s{:<2} L{}@{:<2} {:4} {:4} {:4} f{:<3}{}{}",
                        r.term,
                        r.tally.suspects,
                        last.1,
                        last.0.as_secs(),
                        q(50),
                        q(90),
                        q(100),
                        r.failures.values().sum::<u32>(),
                        if r.timelines[&0].lost.is_some() { " LOST" } else { "" },
                        r.violation.unwrap_or_default()
                    );
                }
                println!();
            }
        }
    }
}
