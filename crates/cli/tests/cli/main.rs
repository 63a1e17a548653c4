//! What the command line prints, against GlusterFS 10.3.

mod golden;
mod golden_records;
mod growth;
mod terminal;
