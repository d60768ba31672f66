//! Tries to book the window seat, and prints who has it.

#[path = "../../examples/tea-time/seats.rs"]
mod seats;

use rondel_app::prelude::*;
use seats::{Seat, SeatCalls as _};

fn main() -> ExitCode {
    app().args(&["GUEST"]).entity::<Seat>().run(async |node| {
        let seats = node.entities::<Seat>();
        seats.book("window", node.args()[0].clone()).await?;
        println!("{:?}", seats.guest("window").await?);
        Ok(())
    })
}
