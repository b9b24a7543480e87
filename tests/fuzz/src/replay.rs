//! Runs a target on files without libFuzzer, so that it links the same build of `api` as the tests.

use std::{env, fs, io, panic, process};

/// The limits that `cargo xtask fuzz --seconds` gives libFuzzer.
const MAX_SECONDS_PER_INPUT: u32 = 25;
const MAX_RESIDENT_KIB: u64 = 2 << 20;

/// Defines `main`, from the arguments of `libfuzzer_sys::fuzz_target`.
#[macro_export]
macro_rules! fuzz_target {
    ($(init: $init:expr,)? |$text:ident: &str| $body:block) => {
        $crate::fuzz_target!($(init: $init,)? |input: &[u8]| {
            let $text = input.utf8_chunks().next().map_or("", |chunk| chunk.valid());
            $body
        });
    };
    ($(init: $init:expr,)? |$input:ident: &[u8]| $body:block) => {
        fn main() -> std::io::Result<()> {
            $crate::replay::run(|| { $($init;)? }, |$input| $body)
        }
    };
}

/// Runs `target` on each file in the directories on the command line. The last path on stderr is the one that failed.
pub fn run(init: fn(), target: fn(&[u8])) -> io::Result<()> {
    // As under libFuzzer, even a panic that would be caught is a failure, unless `init` replaces the hook.
    panic::set_hook(Box::new(|panic| {
        eprintln!("{panic}");
        process::exit(1);
    }));
    init();
    let mut count = 0;
    for directory in env::args_os().skip(1) {
        for entry in fs::read_dir(directory)? {
            let path = entry?.path();
            eprintln!("{}", path.display());
            nix::unistd::alarm::set(MAX_SECONDS_PER_INPUT);
            target(&fs::read(path)?);
            assert!(peak_resident_kib()? <= MAX_RESIDENT_KIB, "the input needs over {MAX_RESIDENT_KIB} KiB");
            count += 1;
        }
    }
    assert!(count > 0, "there is no input: name directories with files");
    eprintln!("{count} inputs passed");
    Ok(())
}

fn peak_resident_kib() -> io::Result<u64> {
    let status = fs::read_to_string("/proc/self/status")?;
    let size = status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1);
    size.unwrap_or_default().parse().map_err(io::Error::other)
}
