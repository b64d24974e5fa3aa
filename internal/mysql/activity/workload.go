package activity

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

// Workload is what keeps a server's processors and disks busy at one moment.
type Workload struct {
	// Executing has the connection IDs of the statements for which the process list shows no wait.
	Executing map[uint32]bool
	// RowLockWaits is how many of them wait for a row lock.
	RowLockWaits int
}

// ReadWorkload takes a sample, usually with two statements. The account needs the PROCESS
// privilege. After an error, the workload is empty.
func ReadWorkload(ctx context.Context, c *client.Conn) (Workload, error) {
	w := Workload{Executing: map[uint32]bool{}}
	err := forEachRow(ctx, c, processList, func(row map[string]string) {
		id, err := strconv.ParseUint(row["Id"], 10, 32)
		isClient := row["Info"] != processList && row["User"] != "system user"
		if err == nil && isClient && isExecuting(row["Command"], row["State"]) {
			w.Executing[uint32(id)] = true
		}
	})
	if err != nil {
		return Workload{}, fmt.Errorf("read the process list: %w", err)
	}
	if len(w.Executing) == 0 {
		return w, nil
	}
	if w.RowLockWaits, err = countRowLockWaits(ctx, c); err != nil {
		return Workload{}, fmt.Errorf("count the waits for row locks: %w", err)
	}
	return w, nil
}

// countRowLockWaits reads InnoDB's counter. INNODB_TRX would also name the statements, but a server
// refreshes that table only if no session has read it for 100 ms. Frequent samples would thus blind
// the deadlock detector.
func countRowLockWaits(ctx context.Context, c *client.Conn) (int, error) {
	var count string
	const metric = "SELECT * FROM information_schema.INNODB_METRICS WHERE NAME = 'lock_row_lock_current_waits'"
	err := forEachRow(ctx, c, metric, func(row map[string]string) {
		if row["STATUS"] == "enabled" || row["ENABLED"] == "1" { // in MySQL, and in MariaDB
			count = row["COUNT"]
		}
	})
	// This is the second choice, because MySQL runs one such statement at a time. On an overloaded
	// server, they wait for each other for many seconds.
	if err == nil && count == "" {
		const status = "SHOW GLOBAL STATUS LIKE 'Innodb_row_lock_current_waits'"
		err = forEachRow(ctx, c, status, func(row map[string]string) { count = row["Value"] })
	}
	// MySQL updates the counter without a lock, so it can fall below zero.
	n, outOfRange := strconv.ParseUint(count, 10, 24)
	if outOfRange != nil {
		n = 0
	}
	return int(n), err
}

const processList = "SHOW PROCESSLIST"

// isExecuting interprets two columns of the process list. The states are those under "General
// Thread States" in the manuals of MySQL and MariaDB.
func isExecuting(command, state string) bool {
	switch command {
	case "Query", "Execute", "Bulk_execute", "Fetch":
	default:
		return false
	}
	switch state = strings.ToLower(state); state {
	case "user sleep", "user lock", "commit",
		"sending to client", "writing to net", "receiving from client", "reading from net", "reading file":
		return false
	}
	return !strings.HasPrefix(state, "waiting")
}

// CountCPUs returns the number of processors that the server has found. A container's quota may be
// lower.
func CountCPUs(ctx context.Context, c *client.Conn) (int, error) {
	fl, _, err := flavor.Detect(c.ServerVersion())
	if err != nil {
		return 0, fmt.Errorf("count the server's processors: %w", err)
	}
	// The default resource group has all processors, as a range such as 0-7.
	sql := "SELECT SUBSTRING_INDEX(CAST(VCPU_IDS AS CHAR), '-', -1) + 1 FROM information_schema.RESOURCE_GROUPS" +
		" WHERE RESOURCE_GROUP_NAME = 'USR_default'"
	if fl.IsMariaDB() {
		sql = "SELECT @@GLOBAL.thread_pool_size" // this is its default, even without a thread pool
	}
	_, rows, err := c.QueryAll(ctx, sql)
	if err != nil {
		return 0, fmt.Errorf("count the server's processors: %w", err)
	}
	if len(rows) != 1 {
		return 0, fmt.Errorf("count the server's processors: the server has returned %d rows", len(rows))
	}
	return strconv.Atoi(rows[0][0].String())
}
