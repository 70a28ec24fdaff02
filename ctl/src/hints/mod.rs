//! Tests that every command, option and key that a message of relupctl or relupd names exists. The messages are read
//! from the sources, and checked by the real parsers. A command in backticks must be complete, with a placeholder in
//! capitals for each value that the message does not know.

mod commands;
mod keys;
mod messages;
