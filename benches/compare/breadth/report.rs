//! Prints the results: the cases with the worst first, those whose ratio grows with the size, and the families.

use std::collections::BTreeMap;

use super::target::Cost;
use crate::median;

/// Below this, Valkey's time is mostly that of parsing and replying, and no target applies.
const NEGLIGIBLE_US: f64 = 1.0;

pub struct Row {
    pub family: &'static str,
    pub name: &'static str,
    /// The size, with its unit.
    pub amount: String,
    /// raftline's and Valkey's.
    pub costs: [Cost; 2],
    pub ratio: f64,
}

impl Row {
    /// Takes the medians of the rounds' costs and ratios.
    pub fn new(family: &'static str, name: &'static str, amount: String, rounds: &[[Cost; 2]]) -> Row {
        let of = |value: &dyn Fn(&[Cost; 2]) -> f64| median(rounds.iter().map(value));
        Row {
            family,
            name,
            amount,
            costs: [0, 1].map(|at| Cost {
                cpu_us: of(&|costs| costs[at].cpu_us),
                log_bytes: of(&|costs| costs[at].log_bytes),
            }),
            ratio: of(&|[ours, other]| ours.cpu_us / other.cpu_us),
        }
    }

    fn exceeds(&self, ratio: f64) -> bool {
        self.ratio > ratio && self.costs[1].cpu_us >= NEGLIGIBLE_US
    }
}

pub fn print(mut rows: Vec<Row>) {
    rows.sort_by(|a, b| b.ratio.total_cmp(&a.ratio));
    println!(
        "{:>6}{:>22}{:>20}{:>17}  case",
        "ratio", "CPU µs (Valkey)", "log bytes (Valkey)", "size"
    );
    for row in &rows {
        let [ours, other] = row.costs;
        let cpu = format!("{:.2} ({:.2})", ours.cpu_us, other.cpu_us);
        let log = format!("{:.0} ({:.0})", ours.log_bytes, other.log_bytes);
        println!(
            "{:>6.2}{cpu:>22}{log:>20}{:>17}  {}: {}",
            row.ratio, row.amount, row.family, row.name
        );
    }
    print_growth(&rows);
    print_families(&rows);
}

fn print_growth(rows: &[Row]) {
    println!("\nThe ratio at 100,000 is over twice that at 1,000:");
    for large in rows.iter().filter(|row| row.amount.starts_with("100000 ")) {
        let amount = large.amount.replace("100000", "1000");
        let is_same = |row: &&Row| (row.family, row.name, &row.amount) == (large.family, large.name, &amount);
        if let Some(small) = rows
            .iter()
            .find(is_same)
            .filter(|small| large.exceeds(2.0 * small.ratio))
        {
            println!(
                "{:>6.2} to {:.2}  {}: {}",
                small.ratio, large.ratio, large.family, large.name
            );
        }
    }
}

/// The rows are sorted.
fn print_families(rows: &[Row]) {
    let mut families = BTreeMap::<&str, Vec<&Row>>::new();
    rows.iter()
        .for_each(|row| families.entry(row.family).or_default().push(row));
    println!(
        "\n{:<14}{:>7}{:>8}{:>8}{:>8}",
        "family", "cases", "median", "worst", "over 3"
    );
    for (family, rows) in families.into_iter().chain([("all", rows.iter().collect())]) {
        print_figures!(
            "{family:<14}{:>7}{:>8.2}{:>8.1}{:>8}",
            rows.len(),
            median(rows.iter().map(|row| row.ratio)),
            rows[0].ratio,
            rows.iter().filter(|row| row.exceeds(3.0)).count(),
        );
    }
}
