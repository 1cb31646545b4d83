//! `chaos sim`: simulates whole clusters, each from a seed.

mod failure; // the report of a failure
mod many; // a range of seeds, on all cores
mod one; // a single seed, second by second
mod pool; // threads, and results in order
mod recipe; // the options of a run
mod records; // `--out`
pub(crate) mod seeds; // the notation of seed ranges
mod smaller; // `--shrink`
mod totals; // the totals of a range
mod watchdog; // ends a run that is stuck

use std::io;

use self::recipe::Recipe;
use crate::command_line::SimArgs;
use crate::exit::{Exit, Failure};
use crate::interrupt::Interrupt;

pub(crate) fn sim(args: &SimArgs) -> Result<Exit, Failure> {
    let interrupt = Interrupt::catch()?;
    let recipe = Recipe {
        node_count: args.nodes,
        profile: args.profile,
        omissions: args.omissions.omissions(),
        sabotage: args.sabotage,
    };
    watchdog::start(recipe.clone(), interrupt.clone());
    let mut out = io::stdout(); // not locked, because the watchdog may have to print
    match args.seed {
        Some(seed) => {
            let exit = one::run(&recipe, seed, args, &interrupt, &mut out)?;
            if let Some(dir) = args.out.as_ref().filter(|_| exit != Exit::Interrupted) {
                records::write(&recipe, seed, exit, dir, &mut out)?;
            }
            Ok(exit)
        }
        None => many::run(&recipe, args, &interrupt, &mut out),
    }
}
