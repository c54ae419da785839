//! Seeded random numbers, and the `math` functions that take any number of arguments.

use std::cell::Cell;
use std::rc::Rc;

use crate::base::rng::Rng;
use crate::script::runtime::{Call, Fallible, Fault, Module};

/// POSIX's `lrand48`, so that `math.randomseed` selects the same sequence as in Redis.
#[derive(Default)]
pub(super) struct Random(Cell<u64>);

impl Random {
    pub(super) fn reset(&self, seed: u64) {
        self.0.set(Rng::new(seed).next_u64());
    }

    fn seed(&self, seed: i64) {
        self.0.set(u64::from(seed as u32) << 16 | 0x330e);
    }

    /// A number in `[0, 1)`.
    fn fraction(&self) -> f64 {
        let state = self.0.get().wrapping_mul(0x5_deec_e66d).wrapping_add(11) % (1 << 48);
        self.0.set(state);
        f64::from((state >> 17) as i32 % i32::MAX) / f64::from(i32::MAX)
    }
}

pub(super) fn install(module: &Module<'_>, generator: &Rc<Random>) -> Fallible<()> {
    let (drawn, seeded) = (generator.clone(), generator.clone());
    module.define("random", move |call| {
        call.push_number(random(call, drawn.fraction())?)
    })?;
    module.define("randomseed", move |call| {
        call.integer(1).map(|seed| seeded.seed(seed))
    })?;
    module.define("min", |call| call.push_number(extreme(call, f64::lt)?))?;
    module.define("max", |call| call.push_number(extreme(call, f64::gt)?))
}

fn random(call: &Call<'_>, fraction: f64) -> Fallible<f64> {
    let (low, high) = match call.count() {
        0 => return Ok(fraction),
        1 => (1.0, call.integer(1)? as f64),
        2 => (call.integer(1)? as f64, call.integer(2)? as f64),
        _ => return Err(Fault::message("wrong number of arguments")),
    };
    if low > high {
        return Err(Fault::argument(call.count(), "interval is empty"));
    }
    Ok((fraction * (high - low + 1.0)).floor() + low)
}

/// Replaces Lua's version because each of thousands of arguments could be a long numeric string.
fn extreme(call: &Call<'_>, beats: impl Fn(&f64, &f64) -> bool) -> Fallible<f64> {
    (2..=call.count()).try_fold(call.number(1)?, |best, argument| {
        let number = call.number(argument)?;
        Ok(if beats(&number, &best) { number } else { best })
    })
}
