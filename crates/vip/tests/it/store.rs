//! The documents of the virtual IPs against a live coordination service: the keeper, or real ensembles on request.

mod assign;
mod compat;
mod follow;
mod says;
mod tenure;
mod world;
