//! Workers and collectors over a simulated store. Packs, layers and windows are tiny here, so that little data crosses all their borders.

mod cases;
mod choices;
mod collections;
mod copies;
mod encryption;
mod losses;
mod lost_blocks;
mod lost_rounds;
mod members;
mod releases;
mod salvages;
mod samples;
mod scene;
mod simulation;
mod sites;
mod volume;
mod world;
