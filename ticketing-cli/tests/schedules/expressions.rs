//! Generates cron expressions.

use fastrand::Rng;

const COUNT: usize = 200;
const CHOSEN: [&str; 22] = [
    "@yearly",
    "@annually",
    "@monthly",
    "@weekly",
    "@daily",
    "@midnight",
    "@hourly",
    "*/45 * * * *",
    "0 9,17 * * *",
    "0 9,17 * * 1-5",
    "0 3 */2 * 1",
    "0 3 1,* * 1",
    "0 3 ? * 1/2",
    "30 2 * * *",
    "45 1 * * *",
    "0 5 * * sat",
    "0 */2 * * *",
    "0,30 1-3 * * *",
    "*/20 0-3,23 * * *",
    "* 2 * 3,10 7",
    "59 23 31 * *",
    "0 0 30 2 */2",
];
const MONTHS: [&str; 12] =
    ["jan", "feb", "MAR", "Apr", "may", "jun", "jul", "aug", "sep", "OCT", "nov", "dec"];
const WEEKDAYS: [&str; 7] = ["sun", "MON", "Tue", "wed", "thu", "fri", "SAT"];

pub(crate) fn generate() -> Vec<String> {
    let mut rng = Rng::with_seed(1);
    let mut expressions = CHOSEN.map(String::from).to_vec();
    while expressions.len() < COUNT {
        let minute =
            if rng.u8(..3) == 0 { field(&mut rng, 0, 59, &[], 20) } else { rng.u8(..60).to_string() };
        // Clocks change in these hours.
        let hour = if rng.bool() { field(&mut rng, 0, 3, &[], 1) } else { field(&mut rng, 0, 23, &[], 5) };
        let [day, month, weekday] =
            [(1, 28, &[][..]), (1, 12, &MONTHS), (0, 7, &WEEKDAYS)].map(|(low, high, names)| {
                if rng.bool() { "*".into() } else { field(&mut rng, low, high, names, 1) }
            });
        expressions.push(format!("{minute} {hour} {day} {month} {weekday}"));
    }
    expressions
}

/// Returns a list of one or two items. `least_step` limits the number of triggers.
fn field(rng: &mut Rng, low: usize, high: usize, names: &[&str], least_step: usize) -> String {
    let items = (0..rng.usize(1..=2)).map(|_| {
        let first = rng.usize(low..=high);
        let last = rng.usize(first..=high);
        let step = rng.usize(least_step..least_step + 6);
        let mut name = |value: usize| match names.get(value - low) {
            Some(name) if rng.bool() => (*name).to_owned(),
            _ => value.to_string(),
        };
        let range = format!("{}-{}", name(first), name(last));
        let single = name(first);
        match rng.u8(..8) {
            0 => format!("*/{}", step + 1),
            1 => format!("{range}/{step}"),
            2 | 3 if least_step == 1 => range,
            _ => single,
        }
    });
    items.collect::<Vec<_>>().join(",")
}
