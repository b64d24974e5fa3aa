package route

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// lastWrite is the write that failed when the server was shut down.
type lastWrite struct {
	id     int
	commit bool // the error was the response to COMMIT
	err    error
}

// TestShutdownErrorsAreInDoubt shuts a server down under write load. If a write failed but its row
// exists after the restart, its error must be classified as in doubt.
func TestShutdownErrorsAreInDoubt(t *testing.T) {
	testenv.Require(t, testenv.Full)
	servers.ForEach(t, func(t *testing.T, s *servers.Server) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		dial := func(db string) *client.Conn {
			c, err := client.Dial(ctx, client.Config{Network: "tcp", Addr: s.Addr, User: "root", Database: db})
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { _ = c.Close() })
			return c
		}
		first := dial("")
		for _, sql := range []string{"CREATE DATABASE d", "CREATE TABLE d.t (id INT PRIMARY KEY)"} {
			if _, err := first.Exec(ctx, sql); err != nil {
				t.Fatal(err)
			}
		}
		const writers, warm = 16, 20
		results := make(chan lastWrite, writers)
		var ready sync.WaitGroup
		for w := range writers {
			c := dial("d")
			ready.Add(1)
			go func() { results <- writeUntilError(ctx, c, w, warm, w%2 == 0, ready.Done) }()
		}
		ready.Wait()
		if _, err := s.Stop(ctx); err != nil {
			t.Fatal(err)
		}
		var all []lastWrite
		for range writers {
			all = append(all, <-results)
		}
		if err := s.Restart(ctx); err != nil {
			t.Fatal(err)
		}
		restarted := dial("d")
		for _, a := range all {
			_, rows, err := restarted.QueryAll(ctx, fmt.Sprintf("SELECT COUNT(*) FROM t WHERE id = %d", a.id))
			if err != nil {
				t.Fatal(err)
			}
			exists := rows[0][0].String() == "1"
			t.Logf("commit %v, row exists %v: %v", a.commit, exists, a.err)
			if exists && !IsCommitInDoubt(a.err) {
				t.Errorf("row %d exists, but its write failed with the definite error %v", a.id, a.err)
			}
		}
	})
}

// writeUntilError inserts rows one at a time, in a transaction or with autocommit, until an error
// occurs. It calls ready after warm rows, or on an earlier error.
func writeUntilError(ctx context.Context, c *client.Conn, writer, warm int, inTxn bool, ready func()) lastWrite {
	for n := 0; ; n++ {
		if n == warm {
			ready()
		}
		id := writer*1_000_000 + n
		insert := fmt.Sprintf("INSERT INTO t VALUES (%d)", id)
		statements := []string{insert}
		if inTxn {
			statements = []string{"START TRANSACTION", insert, "COMMIT"}
		}
		for i, sql := range statements {
			if _, err := c.Exec(ctx, sql); err != nil {
				if n < warm {
					ready()
				}
				return lastWrite{id, inTxn && i == 2, err}
			}
		}
	}
}
