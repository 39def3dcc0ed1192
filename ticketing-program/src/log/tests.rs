use std::time::UNIX_EPOCH;

use super::*;

fn fields() -> Fields {
    Fields {
        message: "refused\x1b[2J".to_owned(),
        others: vec![
            ("peer", Value::Text("[::1]:9".to_owned())),
            ("why", Value::Text("a \"b\"\n\u{202e}".to_owned())),
        ],
    }
}

#[test]
fn untrusted_text_is_escaped_in_both_formats() {
    let text = text_line(UNIX_EPOCH, Level::WARN, &fields());
    assert_eq!(
        text,
        "1970-01-01T00:00:00.000Z WARN refused\\u{1b}[2J peer=[::1]:9 why=\"a \\\"b\\\"\\u{a}\\u{202e}\"\n"
    );
    let json = json_line(UNIX_EPOCH, Level::WARN, &fields());
    assert_eq!(
        json,
        concat!(
            r#"{"time":"1970-01-01T00:00:00.000Z","level":"warn","message":"refused\u001b[2J","#,
            r#""peer":"[::1]:9","why":"a \"b\"\u000a\u202e"}"#,
            "\n"
        )
    );
}

#[test]
fn numbers_and_booleans_are_unquoted_in_json() {
    let sink = Captured::default();
    let (log, flusher) = Log::start(LogFormat::Json, Level::INFO, sink.clone()).expect("a thread");
    tracing::subscriber::with_default(log, || {
        tracing::info!(suppressed = 5_u32, change = -1, is_first = true, part = -0.5, odd = f64::NAN, peer = %7, "m");
    });
    flusher.flush();
    let text = String::from_utf8(sink.0.lock().expect("no panic").clone()).expect("UTF-8");
    let fields = r#""suppressed":5,"change":-1,"is_first":true,"part":-0.5,"odd":"none","peer":"7"}"#;
    assert!(text.trim_end().ends_with(fields), "{text}");
}

#[test]
fn decimals_have_no_trailing_zeros() {
    for (value, text) in [(0.0, "0"), (250.0, "250"), (0.000_000_001, "0.000000001"), (12.340_5, "12.3405")] {
        assert_eq!(decimal(value).as_deref(), Some(text));
    }
    assert_eq!([f64::INFINITY, 1e300].map(decimal), [None, None]);
}

#[test]
fn dependencies_are_logged_only_at_trace_level() {
    let sink = Captured::default();
    let (log, handle) = Log::start(LogFormat::Text, Level::INFO, sink.clone()).expect("a thread");
    let emit = |number: u32| tracing::error!(target: "openraft::core", number, "unreachable");
    tracing::subscriber::with_default(log, || {
        handle.log_more();
        emit(1);
        handle.log_more();
        emit(2);
    });
    handle.flush();
    let text = String::from_utf8(sink.0.lock().expect("no panic").clone()).expect("UTF-8");
    assert!(text.contains("number=2") && !text.contains("number=1"), "{text}");
}

#[test]
fn level_changes_at_runtime_and_keys_stay_quoted() {
    let sink = Captured::default();
    let (log, handle) = Log::start(LogFormat::Text, Level::INFO, sink.clone()).expect("a thread");
    let emit = |number: u32| tracing::debug!(number, key = ?"a \"b\" c=\n", odd = %"\" x=", "said");
    tracing::subscriber::with_default(log, || {
        emit(1);
        handle.log_more();
        assert_eq!(level_of(&handle.level), Level::DEBUG);
        emit(2);
        handle.log_as_before();
        emit(3);
    });
    handle.flush();
    let text = String::from_utf8(sink.0.lock().expect("no panic").clone()).expect("UTF-8");
    let lines: Vec<&str> =
        text.lines().filter_map(|line| line.split_once("DEBUG ")).map(|(_, lines)| lines).collect();
    assert_eq!(lines, [r#"said number=2 key="a \"b\" c=\u{a}" odd="\" x=""#], "{text}");
    assert_eq!(text.matches("log level").count(), 2, "{text}");
}

#[test]
fn different_values_are_logged_differently() {
    for (format, expected) in [
        (LogFormat::Text, r#"a="\"b\"" b='b' c=\u{9} d="\\u{9}" e="न्\"""#),
        (LogFormat::Json, r#""a":"\"b\"","b":"'b'","c":"\u0009","d":"\\u{9}","e":"न्\"""#),
    ] {
        let sink = Captured::default();
        let (log, handle) = Log::start(format, Level::INFO, sink.clone()).expect("a thread");
        tracing::subscriber::with_default(log, || {
            tracing::info!(a = "\"b\"", b = "'b'", c = "\t", d = r"\u{9}", e = ?"न्\"");
        });
        handle.flush();
        let text = String::from_utf8(sink.0.lock().expect("no panic").clone()).expect("UTF-8");
        assert!(text.contains(expected), "{text}");
    }
}

/// A sink that captures its output.
#[derive(Clone, Default)]
struct Captured(Arc<std::sync::Mutex<Vec<u8>>>);

impl io::Write for Captured {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().expect("no panic").extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A sink that accepts `left` writes and then fails, like a closed pipe or a full disk.
struct Failing {
    left: usize,
}

impl io::Write for Failing {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.left = self.left.checked_sub(1).ok_or(io::ErrorKind::BrokenPipe)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A sink that blocks, like a full pipe without a reader.
struct Stuck(Receiver<()>);

impl io::Write for Stuck {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let _ = self.0.recv();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn log_many(log: &Log) {
    for _ in 0..3 * QUEUE_CAPACITY {
        match log.queue.try_send(Job::Line("line\n".to_owned())) {
            Ok(()) | Err(_) => {}
        }
    }
}

#[test]
fn failing_or_stalled_sink_does_not_block_logging() {
    let (log, flusher) = Log::start(LogFormat::Text, Level::INFO, Failing { left: 1 }).expect("a thread");
    log_many(&log);
    flusher.flush();

    let (unblock, blocked) = mpsc::channel();
    let (log, flusher) = Log::start(LogFormat::Text, Level::INFO, Stuck(blocked)).expect("a thread");
    log_many(&log);
    let start = Instant::now();
    flusher.flush();
    assert!(start.elapsed() < FLUSH_TIMEOUT + Duration::from_secs(10));
    drop(unblock);
}

#[test]
fn dropped_lines_are_counted() {
    let sink = Captured::default();
    let stall = sink.0.lock().expect("no panic");
    let (log, handle) = Log::start(LogFormat::Text, Level::INFO, sink.clone()).expect("a thread");
    let total = 2 * QUEUE_CAPACITY;
    tracing::subscriber::with_default(log, || (0..total).for_each(|_| tracing::info!("event")));
    drop(stall);
    handle.flush();
    let text = String::from_utf8(sink.0.lock().expect("no panic").clone()).expect("UTF-8");
    let counts = text.lines().filter_map(|line| line.split_once("suppressed="));
    let dropped: usize = counts.map(|(_, count)| count.parse::<usize>().expect("a number")).sum();
    assert!(dropped > 0);
    assert_eq!(text.matches("INFO event").count() + dropped, total);
}
