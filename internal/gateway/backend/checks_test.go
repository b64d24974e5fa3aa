package backend

import (
	"context"
	"errors"
	"fmt"
	"net"
	"syscall"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/keyed"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// A transaction whose check is only too slow or too large must still be able to commit.
func TestIsTurnedAway(t *testing.T) {
	for _, c := range []struct {
		cause error
		want  bool
	}{
		{&wire.MySQLError{Errno: errno.OfflineMode}, true},
		{&wire.MySQLError{Errno: errno.AccountLocked}, true},
		{&wire.MySQLError{Errno: errno.ServerShutdown}, true},
		{&net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}, true},
		{&wire.MySQLError{Errno: errno.QueryTimeout}, false},
		{&wire.MySQLError{Errno: errno.LockWaitTimeout}, false},
		{context.DeadlineExceeded, false},
		{keyed.ErrTooMany, false},
	} {
		if got := isTurnedAway(fmt.Errorf("read the rows: %w", c.cause)); got != c.want {
			t.Errorf("%v: got %v, want %v", c.cause, got, c.want)
		}
	}
}

// A slow check must not give up, and leave its record unchecked, because of DDL on another table.
func TestCheckGivesUpOnlyIfItWaitsItself(t *testing.T) {
	server, ctx := servers.Start(t, servers.MySQL), t.Context()
	dial := func(statements ...string) *client.Conn {
		c, err := client.Dial(ctx, client.Config{Addr: server.Addr, User: "root"})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = c.Close() })
		for _, sql := range statements {
			if _, err := c.Exec(ctx, sql); err != nil {
				t.Fatal(err)
			}
		}
		return c
	}
	observer := dial("CREATE DATABASE d", "CREATE TABLE d.altered (id INT)", "CREATE TABLE d.other SELECT 1 AS id")
	list := func(ctx context.Context, query string) (ids []string, _ error) {
		_, rows, err := observer.QueryAll(ctx, query)
		for _, row := range rows {
			ids = append(ids, row[0].String())
		}
		return ids, err
	}
	transaction, alterer := dial("BEGIN", "INSERT INTO d.altered VALUES (1)"), dial()
	altered := make(chan error, 1)
	go func() {
		_, err := alterer.Exec(ctx, "ALTER TABLE d.altered ADD n INT")
		altered <- err
	}()
	const selectWaiter = "SELECT ID FROM information_schema.PROCESSLIST WHERE STATE LIKE 'Waiting for table%'"
	for attempt := 0; ; attempt++ {
		waiters, err := list(ctx, selectWaiter)
		if len(waiters) > 0 {
			break
		}
		if err != nil || attempt == 3000 || retry.Sleep(ctx, 20*time.Millisecond) != nil {
			t.Fatalf("ALTER TABLE does not wait: %v", err)
		}
	}

	rows := 0
	count := func([][]byte) { rows++ }
	if err := scanUnlessBlocked(ctx, dial(), "SELECT SLEEP(0.3) FROM d.other", count, list); err != nil || rows != 1 {
		t.Errorf("a slow query on another table: %d rows, %v", rows, err)
	}
	err := scanUnlessBlocked(ctx, dial(), "SELECT id FROM d.altered", count, list)
	if !errors.Is(err, errBlockedByDDL) {
		t.Errorf("a query behind the DDL: got %v, want %v", err, errBlockedByDDL)
	}
	if _, err := transaction.Exec(ctx, "COMMIT"); err != nil {
		t.Fatal(err)
	}
	if err := <-altered; err != nil {
		t.Error(err)
	}
}
