package archiver

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

// script stands for a server's binlog stream. Each event is eventBytes long.
type script struct {
	bodies     []event.Body
	eventBytes int
}

func (s *script) Next() (*event.Event, error) {
	if len(s.bodies) == 0 {
		return nil, io.EOF
	}
	e := &event.Event{Body: s.bodies[0]}
	s.bodies = s.bodies[1:]
	return e, nil
}

func (s *script) Raw() []byte                    { return make([]byte, s.eventBytes) }
func (s *script) Coordinates() event.Coordinates { return event.Coordinates{File: "binlog.000001"} }

// batchesOf describes each batch as EVENTS/TRANSACTIONS, followed by the texts of its marks.
func batchesOf(t *testing.T, eventBytes int, bodies ...event.Body) (string, error) {
	out := make(chan *batch, len(bodies))
	r := &reader{stream: &script{bodies, eventBytes}, out: out, idle: new(idleState), keys: new(tailer.Keyring)}
	r.urgent = func() bool { return true }
	err := r.run(t.Context())
	close(out)
	var words []string
	for b := range out {
		words = append(words, fmt.Sprintf("%d/%d", len(b.events)/eventBytes, len(b.txns)))
		for _, txn := range b.txns {
			for _, m := range txn.marks {
				words = append(words, m.GetText())
			}
		}
	}
	return strings.Join(words, " "), err
}

func TestBatches(t *testing.T) {
	query := func(sql string) event.Body { return &event.Query{Text: []byte(sql)} }
	mysql, begin, commit, idle := &event.GTID{}, query("BEGIN"), &event.XID{}, &event.Heartbeat{}
	const small, half = 10, maxBatchBytes / 2
	for _, c := range []struct {
		name       string
		eventBytes int
		events     []event.Body
		want       string
		err        error
	}{
		{
			"transactions share a batch", small, []event.Body{mysql, begin, commit, mysql, begin, commit, idle}, "6/2",
			io.EOF,
		},
		{
			"an open transaction stays back", small, []event.Body{mysql, begin, commit, mysql, begin, idle}, "3/1",
			io.EOF,
		},
		{
			"DDL ends its transaction", small, []event.Body{mysql, query("DROP TABLE t"), idle}, "2/1 DROP TABLE t",
			io.EOF,
		},
		{
			"a savepoint is not DDL", small,
			[]event.Body{&event.MariaDBGTID{}, query("SAVEPOINT a"), query("ROLLBACK TO a"), query("COMMIT"), idle},
			"4/1", io.EOF,
		},
		{"a large transaction goes in pieces", half, []event.Body{mysql, begin, commit}, "2/0 1/1", io.EOF},
		{
			"an incident follows the complete transactions", small,
			[]event.Body{mysql, begin, commit, &event.Unknown{}}, "3/1", errIncident,
		},
		{"a transaction without an end", small, []event.Body{mysql, begin, mysql}, "", errIncident},
	} {
		got, err := batchesOf(t, c.eventBytes, c.events...)
		if got != c.want || !errors.Is(err, c.err) {
			t.Errorf("%s: got %q, %v; want %q, %v", c.name, got, err, c.want, c.err)
		}
	}
}

func TestInBinlogState(t *testing.T) {
	// Server 1 was primary up to transaction 100, and server 2 since.
	state, err := gtid.ParseTriples("0-1-100,0-2-150")
	if err != nil {
		t.Fatal(err)
	}
	for position, want := range map[string]bool{
		"0-1-100": true, "0-1-90": true, "0-2-150": true,
		"0-1-101":       false, // the failover lost it, although the number exists
		"0-2-151":       false,
		"0-2-150,1-2-1": false,
	} {
		p, err := gtid.Parse(gtid.MariaDB, position)
		if err != nil {
			t.Fatal(err)
		}
		if got := inBinlogState(state, p); got != want {
			t.Errorf("%s: got %v, want %v", position, got, want)
		}
	}
}
