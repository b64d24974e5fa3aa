package session

import (
	"bytes"
	"context"
	"errors"
	"net"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/topo"

	"google.golang.org/protobuf/proto"
)

// TestWriteLostDuringPlannedReparent covers a write whose session the old primary closes. It is
// retried on the new primary only if it definitely had no effect. Otherwise it is neither retried
// nor reported as failed.
func TestWriteLostDuringPlannedReparent(t *testing.T) {
	const (
		done, unknown, rolledBack = 0, 1180, 1213
		lock, begin               = "SELECT GET_LOCK('x', 1)", "BEGIN"
		vanishes, goodbye         = "INSERT INTO t VALUES ('vanish')", "INSERT INTO t VALUES ('goodbye')"
		doomed, lateCommit        = "INSERT INTO t VALUES ('doomed')", "COMMIT"
	)
	idle := func(term uint64, ended uint32) *topov1.Shard {
		return &topov1.Shard{
			Term: &term, Switchover: &topov1.Switchover{
				Term: proto.Uint64(1), Idle: &topov1.IdleSessions{Ids: []uint32{ended, 99}},
			},
		}
	}
	reparented := func(ended uint32) *topov1.Shard { return idle(2, ended) }
	for name, tt := range map[string]struct {
		statements []string // all but the last one succeed
		// next returns the shard record for the next term, given the ID of the closed session. It
		// is nil if no reparent follows.
		next func(ended uint32) *topov1.Shard
		want uint16
		// retries is how many times the new primary must receive the last statement.
		retries int32
	}{
		"idle session":                       {[]string{vanishes}, reparented, done, 1},
		"idle session, shutdown error":       {[]string{goodbye}, reparented, done, 1},
		"idle session, DDL":                  {[]string{"CREATE TABLE vanish (a INT)"}, reparented, done, 1},
		"idle session, multi-statement":      {[]string{"DELETE FROM t;" + vanishes}, reparented, done, 1},
		"idle session with a named lock":     {[]string{lock, vanishes}, reparented, rolledBack, 0},
		"idle session, lost COMMIT":          {[]string{begin, doomed, lateCommit}, reparented, rolledBack, 0},
		"idle session, lost implicit COMMIT": {[]string{begin, doomed, begin}, reparented, rolledBack, 0},
		"other session idle": {[]string{vanishes},
			func(ended uint32) *topov1.Shard { return idle(2, ended+1) }, unknown, 0},
		"other session idle, lost COMMIT": {[]string{begin, doomed, lateCommit},
			func(ended uint32) *topov1.Shard { return idle(2, ended+1) }, unknown, 0},
		"other session idle, multi-statement": {[]string{"DELETE FROM t;" + vanishes},
			func(ended uint32) *topov1.Shard { return idle(2, ended+1) }, unknown, 0},
		"no idle sessions recorded": {[]string{vanishes},
			func(uint32) *topov1.Shard { return &topov1.Shard{Term: proto.Uint64(2)} }, unknown, 0},
		"idle sessions of an older term": {[]string{vanishes},
			func(ended uint32) *topov1.Shard { return idle(3, ended) }, unknown, 0},
		"idle sessions of an unobserved term": {[]string{vanishes}, func(ended uint32) *topov1.Shard {
			next := idle(3, ended)
			next.Switchover.Term = proto.Uint64(2)
			return next
		}, unknown, 0},
		"no reparent": {[]string{vanishes}, nil, unknown, 0},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ended := make(chan uint32, 1)
			addr, top := gatewayAndTopology(t, scriptedServer{onDisconnect: func(id uint32) { ended <- id }}.start)
			last := tt.statements[len(tt.statements)-1]
			last = last[strings.Index(last, ";")+1:]
			var retries atomic.Int32
			addReplica(t, top, scriptedServer{neverDisconnect: true, onQuery: func(sql []byte) {
				if bytes.Equal(sql, []byte(last)) {
					retries.Add(1)
				}
			}})
			swapped := make(chan error, 1)
			go func() {
				id := <-ended
				if tt.next == nil {
					swapped <- nil
					return
				}
				swapped <- top.UpdateShard(context.WithoutCancel(t.Context()), "plain",
					"-", func(rec *topov1.Shard) error {
						rec.Primary = new(newPrimaryAlias)
						proto.Merge(rec, tt.next(id))
						return nil
					})
			}()
			c, err := client.Dial(t.Context(), client.Config{Addr: addr, User: "root", Database: "plain"})
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
			if err := c.SetOption(t.Context(), 0); err != nil { // enable multi-statements
				t.Fatal(err)
			}
			for i, sql := range tt.statements {
				if _, _, err = c.QueryAll(t.Context(), sql); err != nil && i < len(tt.statements)-1 {
					t.Fatalf("%s: %v", sql, err)
				}
			}
			got := uint16(done)
			if my, ok := errors.AsType[*wire.MySQLError](err); ok {
				got = my.Errno
			} else if err != nil {
				t.Error(err)
			}
			if n := retries.Load(); got != tt.want || n != tt.retries {
				t.Errorf("error %d (%v), sent %d times to the new primary; want error %d, %d times",
					got, err, n, tt.want, tt.retries)
			}
			if err := <-swapped; err != nil {
				t.Error(err)
			}
		})
	}
}

// newPrimaryAlias is the alias of the tablet that addReplica creates.
const newPrimaryAlias = "zone1-200"

// addReplica adds a replica to database plain.
func addReplica(t *testing.T, top *topo.Topo, m scriptedServer) {
	t.Helper()
	host, port, err := net.SplitHostPort(m.start(t))
	if err != nil {
		t.Fatal(err)
	}
	n, err := strconv.ParseUint(port, 10, 16)
	if err != nil {
		t.Fatal(err)
	}
	err = top.CreateTablet(t.Context(), &topov1.Tablet{
		Alias: new(newPrimaryAlias), Cell: new("zone1"), Uid: proto.Uint32(200),
		Keyspace: new("plain"), Shard: new("-"),
		Type: topov1.TabletType_TABLET_TYPE_REPLICA.Enum(), Host: &host, MysqlPort: new(uint32(n)),
		Flavor: new("mysql"), ServerVersion: new("9.7.4"),
	})
	if err != nil {
		t.Fatal(err)
	}
}
