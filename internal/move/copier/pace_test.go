package copier_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/move/copier"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestCopyStaysNearOtherSources copies a table beside a fake stream, which is only saved progress.
func TestCopyStaysNearOtherSources(t *testing.T) {
	testenv.Require(t, testenv.Full)
	s := servers.Start(t, servers.MariaDB)
	b := &fixture{t: t, source: s}
	b.from = b.dial(s)
	b.run(b.from, "CREATE DATABASE _pelorus", "CREATE TABLE "+move.StreamTable+" ("+move.StreamTableDefinition+")",
		"CREATE DATABASE shop", "USE shop", "CREATE TABLE item (id INT PRIMARY KEY) SELECT seq id FROM seq_100_to_9999")
	table, err := tabledef.LoadOne(t.Context(), b.from, "shop", "item")
	if err != nil {
		t.Fatal(err)
	}
	connect := func(ctx context.Context) (*client.Conn, error) { return dial(ctx, s, applier.SessionSQL()) }
	for i, peer := range []struct {
		progress string
		waits    int64
	}{
		{"", 1},
		{`{"table":"item","last_key":["150"]}`, 1},
		{`{"table":"item","last_key":["50"]}`, 0},
		{`{"table":"item","last_key":["10000"]}`, 0},
		{copier.CopiedProgress, 0},
	} {
		own, other := fmt.Sprint("own", i), fmt.Sprint("other", i)
		b.run(b.from, "CREATE TABLE "+own+" LIKE item", move.CreateStreamSQL(other, 0, "", peer.progress))
		b.run(b.from, move.CreateStreamSQL(own, 0, b.position().String(), ""))
		var waits atomic.Int64
		err := runOnce(t.Context(), copier.Config{
			Dial: connect, ServerID: 99, Epoch: 1, MaxLeadBytes: 1,
			Tables:   []copier.Table{{Table: table, TargetName: own, Owner: new(copier.Owner)}},
			Targets:  []copier.Target{{Conn: b.dial(s), Dial: connect, Stream: own, OtherStreams: []string{other}}},
			Throttle: func(context.Context, func()) error { return nil },
			OnWait: func(reason string) {
				if reason != "" {
					waits.Add(1)
					b.run(b.from, move.AdvanceStreamSQL(other, 0, "", copier.CopiedProgress))
				}
			},
			PostCopy: func(context.Context) error { return errStop },
		})
		if !errors.Is(err, errStop) || waits.Load() != peer.waits {
			t.Errorf("beside %q, got %d waits, want %d (%v)", peer.progress, waits.Load(), peer.waits, err)
		}
	}
}
