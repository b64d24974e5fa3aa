package batches

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/gateway/txn"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

func TestCrashes(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.FlavorsOr(servers.MySQL) {
		t.Run(flavor, func(t *testing.T) {
			const config = "keyspaces: [{name: shop, shards: 2, replicas: 1, durability: semi_sync}]\n"
			c := cluster.Start(t, cluster.Options{Flavor: flavor, Config: config, Failpoints: true})
			f := fixture{Cluster: c, t: t}
			f.as("root", "shop").counters("c")
			run := func(name string, test func(fixture)) {
				f.run(name, func(f fixture) {
					f.exec("UPDATE c SET n = 0")
					test(f)
				})
			}
			for _, step := range []string{"prepared", "decided", "committed"} {
				run("gateway "+step, func(f fixture) {
					release, _ := f.halfway("root", "c")
					crashed := f.Failpoint("kill-" + step)
					release()
					crashed()
					f.restartGateway()
					f.want(histogram("c"), eachOnce)
				})
			}
			// This shows that the other cases would notice a position which is stored separately.
			run("without the atomic position", func(f fixture) {
				f.Failpoint(string(txn.NoPosition))
				f.Failpoint("kill-committed")
				f.fails(increment("c"), "invalid connection")
				f.restartGateway()
				f.want(histogram("c"), "1 90; 2 10")
			})
			run("last batch replayed", func(f fixture) {
				f.Failpoint("kill-decided")
				f.fails("BATCH LIMIT 1000 UPDATE c SET n = n + 1", "invalid connection")
				f.awaitEnd()
				for _, p := range f.PrimaryServers() {
					got, err := f.QueryServer(p, "SELECT COUNT(*) FROM shop.c WHERE n <> 1")
					if err != nil || strings.TrimSpace(got) != "0" {
						f.t.Errorf("%s has %s unchanged rows after the end: %v", p.Name, got, err)
					}
				}
				f.restartGateway()
			})
			run("former owner", testFormerOwner)
			faults := map[string]func(fixture){
				"replays": func(f fixture) { f.Failpoint(string(txn.LoseParticipants)) },
				"control": func(f fixture) {
					f.Kill(f.process("control"))
					f.Up()
				},
				"reparent": func(f fixture) { f.command("reparent planned shop/-80") },
				"failover": func(f fixture) { f.command("reparent emergency shop/-80") },
				"primaries": func(f fixture) {
					for _, p := range f.PrimaryServers() {
						f.Kill(p.Name)
					}
					f.Up()
				},
			}
			// A primary's death is a loss just after its promotion or a control node's start.
			for _, name := range []string{"primaries", "replays", "failover", "reparent", "control"} {
				run(name, func(f fixture) {
					release, result := f.halfway("root", "c")
					faults[name](f)
					release()
					f.must(<-result)
					f.want(histogram("c"), eachOnce)
				})
			}
			run("failover without semi-sync", func(f fixture) {
				f.command("keyspace set shop --durability none")
				if got := f.rows("BATCH DRY RUN UPDATE c SET n = 1"); !strings.Contains(got, "no semi-sync") {
					f.t.Errorf("the dry run says %q", got)
				}
				release, result := f.halfway("root", "c")
				f.command("reparent emergency shop/80- --force")
				release()
				f.wantError(<-result, "PLR2041", "has failed", "a failover of shard 80-", "up to key (50)")
				f.want("SELECT COUNT(*) FROM c WHERE id > 50 AND n > 0", "0")
			})
			run("rescan", testRescan)
		})
	}
}

// testRescan has a row come back behind the position of a DELETE, as if a failover had lost it.
func testRescan(f fixture) {
	f.counters("d")
	left, right, client := f.as("root", "shop:-80"), f.as("root", "shop:80-"), f.as("root", "shop")
	for _, blocker := range []fixture{left, right} {
		blocker.exec("BEGIN", "SELECT n FROM d WHERE id = 60 FOR UPDATE")
	}
	result := make(chan error, 1)
	go func() {
		_, err := client.try("BATCH LIMIT 10 DELETE FROM d")
		result <- err
	}()
	f.WaitFor("five batches", func() error {
		if got := f.rows(histogram("d")); got != "0 50" {
			return fmt.Errorf("the counts are %s", got)
		}
		return nil
	})
	f.command("workflow pause --wait", f.open()...)
	left.db.Close()
	right.db.Close()
	f.command("reparent emergency shop/-80 --force")
	f.exec("INSERT INTO d VALUES (0, 0, 0)")
	f.command("workflow resume", f.open()...)
	f.must(<-result)
	f.want("SELECT COUNT(*) FROM d", "0")
}

// testFormerOwner plays a successor that has fenced the shards, while the owner has a batch open.
func testFormerOwner(f fixture) {
	release, result := f.halfway("root", "c")
	shiftEpoch := func(sign string) {
		for _, p := range f.PrimaryServers() {
			_, err := f.QueryServer(p,
				"UPDATE _pelorus.batch SET epoch = epoch "+sign+" (1 << 48) WHERE epoch < 1 << 62")
			f.must(err)
		}
	}
	shiftEpoch("+")
	release()
	f.WaitFor("the owner's retreat", func() error {
		if len(result) > 0 {
			f.t.Fatalf("the former owner has finished: %v", <-result)
		}
		if out := f.command("workflow show", f.open()...); !strings.Contains(out, "a later attempt") {
			return errors.New(out)
		}
		return nil
	})
	f.want(histogram("c"), "0 50; 1 50")
	shiftEpoch("-")
	f.must(<-result)
	f.want(histogram("c"), eachOnce)
}

func (f fixture) process(role string) (name string) {
	for _, p := range f.Processes() {
		if p.Role == role && p.Pid != nil {
			name = p.Name
		}
	}
	return name
}

func (f fixture) restartGateway() {
	f.WaitFor("the gateway's crash", func() error {
		if f.process("gateway") != "" {
			return errors.New("it is running")
		}
		return nil
	})
	f.Up()
	f.awaitEnd()
}
