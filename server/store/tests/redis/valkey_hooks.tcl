# Loaded into a temporary copy of Valkey's test runner by scripts/valkey-suite. Writes one line for
# each test: file, result, name and reason, separated by tabs.
#
# A test that meets a refusal counts as not offered, even if it passes: it may have caught the error.

set ::refusal ""
set ::test_depth 0
set ::has_assertion 0
set ::has_encoding_assertion 0
set ::READ_TIMEOUT_MS 15000
set ::LONG_TESTS [join {
    {10000 numeric} {10000 now} {SETNX against expired} {issue #4906} {leak in the Lua stack}
    {ZDIFF fuzzing} {fuzzy test} {stress testing} {order consistency}
} |]

# Gives PROC a new body, in which `original_PROC` is the old one.
proc wrap {name arguments body} {
    rename $name [namespace qualifiers $name]::original_[namespace tail $name]
    proc $name $arguments $body
}

proc record {result name reason} {
    set file [open $::env(RESULTS) a]
    set words [list [file rootname [file tail $::curfile]] $result $name [string range $reason 0 300]]
    puts $file [join [lmap word $words {regsub -all {[^ -~]+} $word " "}] "\t"]
    close $file
}

proc refuse {reason} {
    if {$::refusal eq ""} {set ::refusal $reason}
}

# Some tests send nonsense on purpose, and its refusal is the right answer.
proc is_valkey_command {name} {
    file exists $::env(COMMANDS)/[string tolower $name].json
}

proc is_offered {name} {
    set client [valkey $::host $::port]
    set info [$client command info $name]
    $client close
    expr {[lindex $info 0] ne ""}
}

# The missing command or the documented difference that this error names, or nothing.
proc reason_of_error {words error} {
    set name [string toupper [lindex $words 0]]
    switch -regexp -nocase -matchvar found -- $error {
        {unknown command '([^']*)'} {
            if {[is_valkey_command [lindex $found 1]]} {return [string toupper [lindex $found 1]]}
        }
        {unknown subcommand '([^']*)'} {
            set subcommand [string toupper [lindex $found 1]]
            # A client that reads its replies later has sent other commands since.
            foreach parent [list $name CLIENT] {
                if {[is_valkey_command $parent-$subcommand]} {return "$parent $subcommand"}
            }
        }
        {unknown .*command called from script} {
            foreach {_ called} [regexp -all -inline {call\W+(\w+)} $words] {
                if {[is_valkey_command $called] && ![is_offered $called]} {
                    return [string toupper $called]
                }
            }
        }
        {Only notify-keyspace-events can be set} {return "CONFIG SET"}
        {events only for deleted and expired keys} {return "other events"}
    }
}

# These choose encodings or clean up after features that are not offered. No reply depends on them.
proc is_without_effect {words} {
    regexp -nocase {^(debug log|function flush|config set \S+-max-(listpack|ziplist|intset)-)} $words
}

wrap ::valkey::__dispatch__raw__ {id method argv} {
    if {!$::valkey::deferred($id) && [is_without_effect "$method [lrange $argv 0 1]"]} {return OK}
    ::valkey::original___dispatch__raw__ $id $method $argv
}

# Without a timeout, a test would wait forever for an event that does not exist.
proc wait_for_reply {channel} {
    if {[chan pending input $channel] > 0} return
    set timer [after $::READ_TIMEOUT_MS {set ::is_readable 0}]
    fileevent $channel readable {set ::is_readable 1}
    vwait ::is_readable
    after cancel $timer
    fileevent $channel readable {}
    if {!$::is_readable} {error "assertion:no reply"}
}

wrap ::valkey::valkey_read_reply {id channel} {
    wait_for_reply $channel
    set words $::valkey::curr_argv($id)
    set code [catch {::valkey::original_valkey_read_reply $id $channel} reply]
    set is_error [expr {$code || ($::valkey::readraw($id) && [string match -* $reply])}]
    if {$is_error && [set reason [reason_of_error [split $words] $reply]] ne ""} {
        # A refused command between tests must not end the file.
        if {$::test_depth == 0} return
        refuse $reason
        error $reply
    }
    return -code $code $reply
}

# A missing figure would be the empty string, which is less than any limit that a test sets.
wrap getInfoProperty {info name} {
    set value [original_getInfoProperty $info $name]
    if {$value eq ""} {refuse "INFO with $name"}
    return $value
}

proc attach_to_replication_stream {} {
    refuse "SYNC"
    error "no replication stream"
}
proc attach_to_replication_stream_on_connection {level} {attach_to_replication_stream}

# The runner skips this assertion, so a test that has no other would pass without checking anything.
proc assert_encoding {encoding key} {set ::has_encoding_assertion 1}
foreach assertion [info procs assert*] {
    if {$assertion ne "assert_encoding"} {
        trace add execution $assertion enter {apply {args {set ::has_assertion 1}}}
    }
}

wrap send_data_packet {channel status data {elapsed 0}} {
    if {$status in {ok err}} {
        set ::outcome [list $status $data]
        if {$::test_depth == 0} {record failed "code between tests" $data}
    }
    original_send_data_packet $channel $status $data $elapsed
}

proc speaks_resp3 {} {
    set is_resp3 0
    catch {set is_resp3 $::valkey::testing_resp3([regsub {\D+} [srv 0 client] ""])}
    return $is_resp3
}

# A test that ends early leaves subscribers, an open transaction, unread replies or its protocol behind.
proc reset_clients {earlier_ids is_resp3} {
    set main [srv 0 client]
    foreach id [array names ::valkey::fd] {
        if {$id ni $earlier_ids} {catch {::valkey::valkeyHandle$id close}}
    }
    if {[info commands $main] eq ""} {
        lset ::servers end [dict remove [lindex $::servers end] client]
    }
    reconnect
    if {$is_resp3} {r hello 3}
}

wrap test {name code {pattern undefined} {tags {}}} {
    if {$::env(QUICK) && [regexp $::LONG_TESTS $name]} {return [record skipped $name ""]}
    set earlier_ids [array names ::valkey::fd]
    set was_resp3 [speaks_resp3]
    set outer_refusal $::refusal
    lassign {"" "" 0 0} ::refusal ::outcome ::has_assertion ::has_encoding_assertion
    incr ::test_depth
    uplevel 1 [list original_test $name $code $pattern $tags]
    incr ::test_depth -1
    lassign $::outcome status message
    if {$status eq "ok" && $::has_encoding_assertion && !$::has_assertion && $pattern eq "undefined"} {
        refuse "OBJECT"
    }
    if {$::refusal ne ""} {
        record "not offered" $name $::refusal
    } elseif {$status eq "ok"} {
        record passed $name ""
    } elseif {$status eq "err"} {
        # The runner cuts the first line of an exception, and repeats it whole in the next.
        set first [expr {[string match "*while executing*" $message] ? 2 : 1}]
        record failed $name [join [lrange [split $message "\n"] $first end]]
    }
    if {$status eq "err"} {reset_clients $earlier_ids $was_resp3}
    set ::refusal $outer_refusal
}
