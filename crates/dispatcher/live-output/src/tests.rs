mod buffers;
mod cursors;
mod runs;
mod simulation;
mod tasks;
mod world;
