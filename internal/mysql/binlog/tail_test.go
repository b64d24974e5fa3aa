package binlog_test

import (
	"bytes"
	"slices"
	"testing"

	"github.com/pelorusdb/pelorus/internal/mysql/binlog"
	binlogevent "github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
)

// tailed returns the statements that a Tail finds in a file that grows by step bytes at a time.
func tailed(file []byte, step int) (texts []string, _ error) {
	var tail binlog.Tail
	for size := 0; size < len(file); {
		size = min(size+step, len(file))
		err := tail.Read(bytes.NewReader(file), int64(size), func(q *binlogevent.Query) {
			texts = append(texts, string(q.Text))
		})
		if err != nil {
			return texts, err
		}
	}
	return texts, nil
}

func TestTail(t *testing.T) {
	file := relayFile(relayQuery("first"), relayTxn(5), relayQuery("second"))
	for step := 1; step <= len(file); step++ {
		if got, err := tailed(file, step); err != nil || !slices.Equal(got, []string{"first", "second"}) {
			t.Errorf("in steps of %d bytes: %q, %v", step, got, err)
		}
	}
}

// FuzzTail checks that the result does not depend on how the file grows.
func FuzzTail(f *testing.F) {
	f.Add(relayFile(relayTxn(5), relayQuery("COMMIT")), uint8(7))
	f.Fuzz(func(t *testing.T, file []byte, step uint8) {
		whole, _ := tailed(file, len(file))
		if pieces, _ := tailed(file, int(step)+1); !slices.Equal(pieces, whole) {
			t.Errorf("%q in pieces, but %q at once", pieces, whole)
		}
	})
}
