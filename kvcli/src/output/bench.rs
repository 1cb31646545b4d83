//! Prints the results of `kvcli bench`.

use std::io::{self, Write};

use super::document;
use crate::command_line::Mode;
use crate::commands::bench::{BenchArgs, BenchOp, Report};

/// Prints the results of a benchmark.
pub(crate) fn report(
    out: &mut impl Write,
    mode: Mode,
    args: &BenchArgs,
    report: &Report,
) -> io::Result<()> {
    let latencies = [
        ("p50", report.p50_us),
        ("p90", report.p90_us),
        ("p99", report.p99_us),
        ("p999", report.p999_us),
        ("max", report.max_us),
    ];
    match mode {
        Mode::Json | Mode::Jsonl => document(out, report),
        Mode::Plain | Mode::Raw => {
            writeln!(out, "ops_per_s\t{}", report.ops_per_s)?;
            for (name, us) in latencies {
                writeln!(out, "{name}_us\t{us}")?;
            }
            writeln!(out, "longest_gap_ms\t{}\nerrors\t{}", report.longest_gap_ms, report.errors)
        }
        Mode::Table => {
            let op = args.op;
            let clients = args.clients;
            let in_flight = args.in_flight;
            let size = args.value_size;
            let keys = args.keys;
            let seconds = args.seconds;
            writeln!(
                out,
                "{op}: {clients} clients x {in_flight} in flight, values of {size} bytes, {keys} \
                 keys, {seconds} s\n"
            )?;
            writeln!(out, "calls per second     {:>12}", report.ops_per_s)?;
            for (name, us) in latencies {
                writeln!(
                    out,
                    "latency {name:<4}         {:>12}",
                    format!("{}.{:03} ms", us / 1000, us % 1000)
                )?;
            }
            let without = if args.op == BenchOp::Get { "read" } else { "write" };
            writeln!(
                out,
                "longest without {without:<5}{:>12}",
                format!("{} ms", report.longest_gap_ms)
            )?;
            writeln!(out, "errors               {:>12}", report.errors)?;
            writeln!(out, "\nThis program used {} % of one core.", report.cpu_percent)
        }
    }
}
