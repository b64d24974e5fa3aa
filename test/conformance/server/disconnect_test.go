package server

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// insertAsync inserts a row in a new session. It returns the connection ID and a channel that
// receives the client's result.
func insertAsync(t *testing.T, srv *servers.Server) (id uint64, result <-chan error) {
	t.Helper()
	app, done := login(t, srv, "pelorus_app", password), make(chan error, 1)
	id = uint64(app.conn.ConnectionID())
	go func() {
		_, err := app.conn.Exec(context.Background(), "INSERT INTO my_shop.t VALUES ()")
		done <- err
	}()
	return id, done
}

// setUpWithoutAckers enables semi-sync on a server without replicas, so that commits wait for an
// ACK indefinitely.
func setUpWithoutAckers(t *testing.T, srv *servers.Server) (*session, *flavor.Flavor, *flavor.SemiSync) {
	t.Helper()
	dba, f := createAccounts(t, srv)
	dba.run("CREATE DATABASE my_shop", "CREATE TABLE my_shop.t (id INT AUTO_INCREMENT PRIMARY KEY)")
	source := installSemiSync(dba, f)
	dba.run(source.EnableSource(1)...)
	return dba, f, source
}

func formatID(id uint64) string { return strconv.FormatUint(id, 10) }

// TestDisconnectNeverConfirmsUnackedCommit disconnects clients at varying points of their commits,
// including before the wait for a semi-sync ACK. No client may receive OK.
func TestDisconnectNeverConfirmsUnackedCommit(t *testing.T) {
	const clients, rounds, step = 12, 60, 200 * time.Microsecond
	servers.ForEach(t, func(t *testing.T, srv *servers.Server) {
		dba, f, source := setUpWithoutAckers(t, srv)
		for round := range rounds {
			ok := 0
			var results []<-chan error
			for range clients {
				_, result := insertAsync(t, srv)
				results = append(results, result)
			}
			<-time.After(time.Duration(round%(rounds/2)) * step)
			dba.run(f.DisconnectClients([]string{"pelorus_app"})...)
			for _, result := range results {
				if <-result == nil {
					ok++
				}
			}
			if ok > 0 {
				t.Fatalf("round %d: %d of %d clients received OK for a commit without a semi-sync ACK",
					round, ok, clients)
			}
			for _, do := range [][]string{source.DisableSource(), source.EnableSource(1)} {
				// Release the waiting sessions.
				dba.run(do...)
			}
			dba.run(f.AdmitClients()...)
		}
	})
}

// TestKillGroupCommitLeader kills the session that waits for the semi-sync ACK on behalf of a
// commit group. The other clients must receive no response before the ACK arrives.
func TestKillGroupCommitLeader(t *testing.T) {
	testenv.Require(t, testenv.Full)
	servers.ForEach(t, func(t *testing.T, srv *servers.Server) {
		dba, f, _ := setUpWithoutAckers(t, srv)
		results := map[uint64]<-chan error{}
		waiting := func(n int) (leader uint64) {
			waitFor(t, "commits to wait", func() bool {
				states := dba.pairs(f.StatesQuery())
				stuck := 0
				for id := range results {
					if state := states[formatID(id)]; f.IsStuckCommit(state) {
						stuck++
						if f.AwaitsAck(state) {
							leader = id
						}
					}
				}
				return stuck == n && leader != 0
			})
			return leader
		}
		first, done := insertAsync(t, srv)
		results[first] = done
		waiting(1)
		for range 5 {
			id, done := insertAsync(t, srv)
			results[id] = done
		}
		leader := waiting(len(results))
		dba.run(f.KillQuery(leader))
		dba.run(f.Kill(leader))
		if err := <-results[leader]; err == nil {
			t.Error("the client of the killed session received OK")
		}
		delete(results, leader)
		<-time.After(200 * time.Millisecond)
		for id, done := range results {
			select {
			case err := <-done:
				t.Errorf("the client of session %d received %v when another session was killed", id, err)
			default:
			}
		}
	})
}

// TestKillInterruptsStatement checks that the flavor's kill statements interrupt both running
// statements and lock waits.
func TestKillInterruptsStatement(t *testing.T) {
	testenv.Require(t, testenv.Full)
	servers.ForEach(t, func(t *testing.T, srv *servers.Server) {
		_, f := createAccounts(t, srv)
		dba := root(t, srv)
		dba.run("CREATE DATABASE my_shop", "CREATE TABLE my_shop.t (id INT PRIMARY KEY, v INT)",
			"INSERT INTO my_shop.t VALUES (1, 1)")
		holder := root(t, srv)
		holder.run("BEGIN", "UPDATE my_shop.t SET v=2", "DO GET_LOCK('held', 1)")
		for _, q := range []string{
			"SELECT SLEEP(100)", "UPDATE my_shop.t SET v=3", "SELECT GET_LOCK('held', 100)",
			"ALTER TABLE my_shop.t ADD w INT", "LOCK TABLES my_shop.t WRITE",
		} {
			for _, kill := range []func(uint64) string{f.KillQuery, f.Kill} {
				s, done := root(t, srv), make(chan error, 1)
				id := uint64(s.conn.ConnectionID())
				go func() {
					_, _, err := s.conn.QueryAll(context.Background(), q)
					done <- err
				}()
				waitFor(t, q+" to run", func() bool {
					return slices.Contains(
						dba.column("SELECT INFO FROM information_schema.PROCESSLIST WHERE ID="+formatID(id)), q)
				})
				dba.run(kill(id))
				select {
				case <-done:
				case <-time.After(time.Minute):
					t.Fatalf("%s is still running after %s", q, strings.TrimSuffix(kill(id), formatID(id)))
				}
			}
		}
	})
}
