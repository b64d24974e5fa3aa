package replicas

import (
	"fmt"
	"strconv"
	"syscall"
)

// testCells needs one replica of app/- in the gateway's cell and one in another cell.
func testCells(fx fixture) {
	var local, remote server
	for _, s := range fx.servers() {
		switch {
		case !s.replica || s.Shard != "-":
		case s.Cell == fx.gateway().Cell:
			local = s
		default:
			remote = s
		}
	}
	if local.Port == 0 || remote.Port == 0 {
		fx.t.Fatalf("the replicas are %q and %q", local.Tablet, remote.Tablet)
	}
	// The loosest lag limit keeps a slow machine from moving reads to the other cell.
	fx.expectReadsOn(local, 3600)

	local.exec("LOCK TABLES app.latch READ")
	fx.connect("root", "app").exec("UPDATE latch SET n = n + 1")
	fx.expectReadsOn(remote, 5)
	local.exec("UNLOCK TABLES")
	fx.expectReadsOn(local, 3600)

	// The agent restarts a killed server at once, unless it is paused.
	agent := fx.Running()["tablet-"+local.Tablet]
	if agent == 0 {
		fx.t.Fatalf("the agent of %s is not running", local.Tablet)
	}
	if err := syscall.Kill(agent, syscall.SIGSTOP); err != nil {
		fx.t.Fatal(err)
	}
	defer func() { _ = syscall.Kill(agent, syscall.SIGCONT) }()
	if err := syscall.Kill(*local.Pid, syscall.SIGKILL); err != nil {
		fx.t.Fatal(err)
	}
	fx.expectReadsOn(remote, 3600)
	if err := syscall.Kill(agent, syscall.SIGCONT); err != nil {
		fx.t.Fatal(err)
	}
	fx.expectReadsOn(local, 3600)
}

// expectReadsOn waits until s answers all reads of four new sessions with the given lag limit.
// Sessions that are spread over both replicas never achieve that. No read may fail meanwhile.
func (fx fixture) expectReadsOn(s server, maxLagSeconds int) {
	fx.t.Helper()
	for _, target := range []string{"app", "app@replica"} { // with read splitting, and with a tablet type
		var sessions []conn
		for range 4 {
			c := fx.connect("reader", target)
			c.exec(fmt.Sprint("SET max_replica_lag = ", maxLagSeconds))
			sessions = append(sessions, c)
		}
		fx.WaitFor(fmt.Sprintf("the reads of %s to use %s", target, s.Tablet), func() error {
			for _, c := range sessions {
				for _, port := range []string{
					c.value(point),
					c.value("SELECT @@port FROM item WHERE id = ?", 1),
					c.value("SELECT @@port FROM item ORDER BY id LIMIT 1"),
				} {
					if port != strconv.Itoa(s.Port) {
						return fmt.Errorf("a read used port %s", port)
					}
				}
			}
			return nil
		})
	}
}
