//! Print macros that escape control characters. Much of what wladm and wlctl print comes from objects and other hosts.
//!
//! With `#[macro_use(print, println, eprint, eprintln)] extern crate process;`, they shadow the standard macros in a
//! whole crate. Output for programs, such as JSON and kubeconfigs, uses `std::print!` and `std::println!`.

/// As `std::print!`, but [escapes](crate::terminal::escape) control characters.
#[macro_export]
macro_rules! print {
    ($($argument:tt)*) => {
        ::std::print!("{}", $crate::terminal::escape(&::std::format!($($argument)*)))
    };
}

/// As `std::println!`, but [escapes](crate::terminal::escape) control characters.
#[macro_export]
macro_rules! println {
    () => {
        ::std::println!()
    };
    ($($argument:tt)*) => {
        ::std::println!("{}", $crate::terminal::escape(&::std::format!($($argument)*)))
    };
}

/// As `std::eprint!`, but [escapes](crate::terminal::escape) control characters.
#[macro_export]
macro_rules! eprint {
    ($($argument:tt)*) => {
        ::std::eprint!("{}", $crate::terminal::escape(&::std::format!($($argument)*)))
    };
}

/// As `std::eprintln!`, but [escapes](crate::terminal::escape) control characters.
#[macro_export]
macro_rules! eprintln {
    () => {
        ::std::eprintln!()
    };
    ($($argument:tt)*) => {
        ::std::eprintln!("{}", $crate::terminal::escape(&::std::format!($($argument)*)))
    };
}
