//! The records and programs of every release, checked against the current code.

#![allow(deprecated, reason = "released calls must keep working")]

mod features;
mod program_0060c40;
mod program_17561ef;
mod program_2922253;
mod program_3193f33;
mod program_37d4830;
mod program_70c77ef;
mod program_839cdec;
mod program_8e63eae;
mod program_99ffc32;
mod program_a8a4023;
mod program_b619454;
mod program_b87e304;
mod program_be8586a;
mod program_c11a728;
mod program_ce13f3a;
mod program_f0df1c4;
mod queues;
mod records;
mod redrives;
