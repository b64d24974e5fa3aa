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
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// listener reads a stream and records each transaction event with its rows.
type listener struct {
	// pause blocks the listener while it is locked.
	pause sync.Mutex
	mu    sync.Mutex
	got   []string
	err   error
	// idle holds the coordinates of the last heartbeat.
	idle event.Coordinates
}

func (l *listener) listen(stream *dump.Stream) {
	for {
		e, err := stream.Next()
		l.pause.Lock()
		l.mu.Lock()
		if l.err = err; err == nil {
			l.record(e, stream.Coordinates())
		}
		l.mu.Unlock()
		l.pause.Unlock()
		if err != nil {
			return
		}
	}
}

func (l *listener) record(e *event.Event, at event.Coordinates) {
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

func (l *listener) state() ([]string, event.Coordinates, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.got, l.idle, l.err
}

func await(t *testing.T, what string, ok func() bool) {
	t.Helper()
	for end := time.Now().Add(time.Minute); !ok(); <-time.After(10 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("timed out waiting until " + what)
		}
	}
}

// TestHub checks that hub streams receive the same events as a stream with a dedicated connection.
// It covers a fast stream, one that stalls repeatedly (also inside transactions), and one that
// starts late and far behind. Once caught up, they must share a single dump connection.
func TestHub(t *testing.T) {
	const heartbeat = 20 * time.Millisecond
	for _, flavor := range servers.FlavorsOr(servers.MariaDB) {
		t.Run(flavor, func(t *testing.T) {
			s := start(t, flavor)
			s.exec("CREATE DATABASE d")
			s.exec("CREATE TABLE d.t (id INT PRIMARY KEY, pad LONGTEXT)")
			var ids, dials atomic.Uint32
			id := func() uint32 { return 100 + ids.Add(1) }
			hub := dump.NewHub(dump.HubConfig{
				ServerID: id, Heartbeat: heartbeat, BufferSize: 64 << 10,
				Dial: func(ctx context.Context) (*client.Conn, error) {
					dials.Add(1)
					return client.Dial(ctx, client.Config{Addr: s.Addr, User: "root"})
				},
			})
			var work sync.WaitGroup
			t.Cleanup(work.Wait)
			open := func(from gtid.Position, hub *dump.Hub) *listener {
				stream, err := dump.Open(t.Context(), s.dial(t),
					dump.Config{From: from, ServerID: id(), Heartbeat: heartbeat, Hub: hub})
				if err != nil {
					t.Fatal(err)
				}
				l := &listener{}
				work.Go(func() { l.listen(stream) })
				return l
			}
			from := s.position()
			reference, quick, slow := open(from, nil), open(from, hub), open(from, hub)
			all := []*listener{reference, quick, slow}
			waitCaughtUp := func(readers string) {
				await(t, "all streams have caught up and "+readers+" dump threads remain", func() bool {
					end, err := dump.End(t.Context(), s.conn)
					return err == nil &&
						s.rows(
							"SELECT COUNT(*) FROM information_schema.processlist " +
								"WHERE command LIKE 'Binlog Dump%'")[0][0].String() == readers &&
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
				waitCaughtUp("2")
				slow.pause.Lock() // stalls after the next event
				insert(100, 3000)
				if round%2 == 0 {
					s.exec("FLUSH BINARY LOGS")
				}
				insert(1, 100_000) // larger than the hub's buffer
				slow.pause.Unlock()
				if round == 3 {
					all = append(all, open(from, hub))
				}
				for range 30 {
					insert(2, 500)
				}
			}
			waitCaughtUp("2")
			want, _, _ := reference.state()
			for i, l := range all[1:] {
				if got, _, _ := l.state(); !slices.Equal(got, want) || len(got) < row {
					t.Errorf("stream %d received %d events and rows that differ from the %d of the reference stream",
						i, len(got), len(want))
				}
			}
			if dials.Load() < 6 {
				t.Errorf("streams fell behind only %d times, too few to test the fallback", dials.Load())
			}
			if err := s.Kill(); err != nil {
				t.Fatal(err)
			}
			for _, l := range all {
				await(t, "the stream detects the server crash", func() bool {
					_, _, err := l.state()
					return errors.Is(err, dump.ErrConnectionLost)
				})
			}
		})
	}
}
