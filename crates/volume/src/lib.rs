//! A volume as a client sees it: the layers of a volfile put together, caches above them, and the change to another volfile.
//!
//! ```text
//!   patience            repeats the calls of applications while no copy answers
//!    write_behind       answers the changes of a client that is alone, and sends them later
//!     locks             reclaims the locks of applications, and stops those that have lost one
//!      switch           one graph at a time; changes over to another while files are open
//!       quick_read      contents of small files come with the lookup; opens are put off
//!        utime          stamps changes with the client's clock
//!         mortar_distribute → mortar_replicate → mortar_client
//!
//!   effects             finds out whether a change without a reply was made
//!   graph               builds the layers below the switch from a volfile
//!   read_only           a layer of the graph that refuses changes, where the volume asks for that
//!   pace                how much of the bricks' time work in the background may take
//! ```
#![forbid(unsafe_code)]

mod effects;
pub mod graph;
pub mod locks;
pub mod pace;
pub mod patience;
pub mod quick_read;
pub mod read_only;
pub mod switch;
pub mod utime;
pub mod write_behind;
