package dump_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/binlog/dump"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/test/servers"
)

// listener reads a stream, and notes each event of a transaction with its rows.
type listener struct {
	// gate is held by who wants it to stand still.
	gate sync.Mutex
	mu   sync.Mutex
	got  []string
	err  error
	// idle is the place of the last heartbeat.
	idle event.Mark
}

func (l *listener) listen(stream *dump.Stream) {
	for {
		e, err := stream.Next()
		l.gate.Lock()
		l.mu.Lock()
		if l.err = err; err == nil {
			l.note(e, stream.Mark())
		}
		l.mu.Unlock()
		l.gate.Unlock()
		if err != nil {
			return
		}
	}
}

func (l *listener) note(e *event.Event, at event.Mark) {
	switch b := e.Body.(type) {
	case *event.Heartbeat:
		l.idle = at
	case *event.Rows:
		for b.Next() {
			l.got = append(l.got, fmt.Sprintf("%v: row %x of %s", at, b.After().Raw(0), b.Table.Name))
		}
	case *event.GTID, *event.MariaDBGTID, *event.XID, *event.Query, *event.TableMap:
		l.got = append(l.got, fmt.Sprintf("%v: %T", at, b))
	}
}

func (l *listener) state() ([]string, event.Mark, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.got, l.idle, l.err
}

func await(t *testing.T, what string, ok func() bool) {
	t.Helper()
	for end := time.Now().Add(time.Minute); !ok(); <-time.After(10 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("never: " + what)
		}
	}
}

// TestHub: streams that share a reader get just what one with its own connection gets: one that is quick, one that stands still again and again, also within transactions,
// and one that begins late and far behind. When all have caught up the server sends its log once.
func TestHub(t *testing.T) {
	const beat = 20 * time.Millisecond
	for _, family := range servers.Families() {
		t.Run(family, func(t *testing.T) {
			s := start(t, family)
			s.exec("CREATE DATABASE d")
			s.exec("CREATE TABLE d.t (id INT PRIMARY KEY, pad LONGTEXT)")
			var ids, dials atomic.Uint32
			id := func() uint32 { return 100 + ids.Add(1) }
			hub := dump.NewHub(dump.HubConfig{ServerID: id, Heartbeat: beat, Keep: 64 << 10, Dial: func(ctx context.Context) (*client.Conn, error) {
				dials.Add(1)
				return client.Dial(ctx, client.Config{Addr: s.Addr, User: "root"})
			}})
			var work sync.WaitGroup
			t.Cleanup(work.Wait)
			open := func(from gtid.Position, hub *dump.Hub) *listener {
				stream, err := dump.Open(t.Context(), s.dial(t), dump.Config{From: from, ServerID: id(), Heartbeat: beat, Hub: hub})
				if err != nil {
					t.Fatal(err)
				}
				l := &listener{}
				work.Go(func() { l.listen(stream) })
				return l
			}
			from := s.position()
			twin, quick, slow := open(from, nil), open(from, hub), open(from, hub)
			all := []*listener{twin, quick, slow}
			settle := func(readers string) {
				await(t, "all have caught up, and "+readers+" read", func() bool {
					end, err := dump.End(t.Context(), s.conn)
					return err == nil && s.rows("SELECT COUNT(*) FROM information_schema.processlist WHERE command LIKE 'Binlog Dump%'")[0][0].String() == readers &&
						!slices.ContainsFunc(all, func(l *listener) bool {
							_, idle, err := l.state()
							if err != nil {
								t.Fatal(err)
							}
							return idle != end
						})
				})
			}
			row := 0
			insert := func(n, bytes int) {
				values := make([]string, n)
				for i := range values {
					row++
					values[i] = fmt.Sprintf("(%d, REPEAT('x', %d))", row, bytes)
				}
				s.exec("INSERT INTO d.t VALUES " + strings.Join(values, ", "))
			}
			for round := range 6 {
				settle("2")
				slow.gate.Lock() // behind the first event of what follows
				insert(100, 3000)
				if round%2 == 0 {
					s.exec("FLUSH BINARY LOGS")
				}
				insert(1, 100_000) // more than the hub keeps
				slow.gate.Unlock()
				if round == 3 {
					all = append(all, open(from, hub))
				}
				for range 30 {
					insert(2, 500)
				}
			}
			settle("2")
			want, _, _ := twin.state()
			for i, l := range all[1:] {
				if got, _, _ := l.state(); !slices.Equal(got, want) || len(got) < row {
					t.Errorf("stream %d has got %d events and rows that are not the %d of its twin", i, len(got), len(want))
				}
			}
			if dials.Load() < 6 {
				t.Errorf("streams have fallen behind %d times: that was not tried", dials.Load())
			}
			if err := s.Kill(); err != nil {
				t.Fatal(err)
			}
			for _, l := range all {
				await(t, "the end of the server is noticed", func() bool { _, _, err := l.state(); return errors.Is(err, dump.ErrLost) })
			}
		})
	}
}
