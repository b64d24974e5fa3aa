package rules

import (
	"bytes"
	"fmt"
	"strconv"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// DirectivePrefix starts a comment with directives in Vitess' syntax: NAME or NAME=VALUE, separated
// by white space.
const DirectivePrefix = "/*vt+"

const timeoutDirective = "QUERY_TIMEOUT_MS"

// In Vitess, priority 0 is never throttled, and 100 always is while replicas lag. The gateway has
// only two classes, so it divides the range in the middle.
const (
	firstBatchPriority = 50
	lastPriority       = 100
)

// ApplyDirectives applies the directives in the comments among the slots of sql, after Set.Admit.
// Each one that has no effect adds a warning. Directives never influence the plan, because
// statements that differ only in a comment share it. Without one, this does not allocate.
func (t *Ticket) ApplyDirectives(sql []byte, slots []parse.Slot) {
	for _, slot := range slots {
		if slot.Kind != parse.SlotComment {
			continue
		}
		body, ok := bytes.CutPrefix(sql[slot.Start:slot.End], []byte(DirectivePrefix))
		if !ok {
			continue
		}
		for directive := range bytes.FieldsSeq(bytes.TrimSuffix(body, []byte("*/"))) {
			name, value, hasValue := bytes.Cut(directive, []byte("="))
			if !hasValue {
				value = []byte("true")
			}
			if problem := t.applyDirective(name, string(bytes.Trim(value, `"`))); problem != "" {
				t.ignoreDirective(name, problem)
			}
		}
	}
}

// applyDirective returns why a directive has no effect, or "".
func (t *Ticket) applyDirective(name []byte, value string) (problem string) {
	switch {
	case bytes.EqualFold(name, []byte(timeoutDirective)):
		millis, err := strconv.ParseUint(value, 10, 32)
		if err != nil {
			return "its value must be a number of milliseconds"
		}
		limit := time.Duration(millis) * time.Millisecond
		if t.Timeout > 0 && (limit == 0 || limit > t.Timeout) {
			return "a comment cannot extend a timeout"
		}
		t.Timeout = limit
		t.hasTimeoutDirective = limit > 0
	case bytes.EqualFold(name, []byte("PRIORITY")):
		priority, err := strconv.ParseUint(value, 10, 32)
		if err != nil || priority > lastPriority {
			return "its value must be between 0 and 100"
		}
		if priority >= firstBatchPriority {
			t.Batch = true
		} else if t.Batch {
			return "a comment cannot raise the priority of batch work"
		}
	case bytes.EqualFold(name, []byte("ALLOW_SCATTER")):
		allows, err := strconv.ParseBool(value)
		if err != nil {
			return "its value must be true or false"
		}
		t.allowsScatter = allows
	default:
		return "the gateway supports only QUERY_TIMEOUT_MS, PRIORITY and ALLOW_SCATTER"
	}
	return ""
}

func (t *Ticket) ignoreDirective(name []byte, problem string) {
	if len(t.Warnings) < maxWarnings { // a comment can have millions of words
		t.Warn(errcode.New(errcode.DirectiveIgnored, fmt.Sprintf("%+.64q", name), problem))
	}
}

// NoteUntimed records that the statement is of a kind that never times out.
func (t *Ticket) NoteUntimed() {
	if t.hasTimeoutDirective {
		t.hasTimeoutDirective = false
		t.ignoreDirective([]byte(timeoutDirective), "only queries that change nothing time out")
	}
}
