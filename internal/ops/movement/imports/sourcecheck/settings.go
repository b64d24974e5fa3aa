package sourcecheck

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

const (
	// A stream that is interrupted for longer than the binlog is kept copies everything again.
	minRetention     = time.Hour
	advisedRetention = 24 * time.Hour
	// fixedRetention is what a fix sets. It covers a weekend.
	fixedRetention = 72 * time.Hour
	// minConnections is enough for the copy, the checks and a few statements of the gateways.
	minConnections = 30
)

// checkBinlog checks that the binlog has all changes to the databases.
func (c *check) checkBinlog(ctx context.Context) error {
	c.obstacles = append(c.obstacles, c.settings.CheckBinlog())
	if c.settings.Variables["gtid_mode"] == "OFF" {
		c.warn("the source's gtid_mode is OFF, so the import follows binlog files; after a failover to " +
			"another server it copies everything again")
	}
	status, _, err := c.records(ctx, c.flavor.BinlogStatusQuery())
	if err != nil || len(status) == 0 {
		return err
	}
	only := strings.Split(status[0]["Binlog_Do_DB"], ",")
	ignored := strings.Split(status[0]["Binlog_Ignore_DB"], ",")
	for _, name := range c.Databases {
		// The server disregards the second list if it has the first.
		if only[0] != "" && !slices.Contains(only, name) {
			c.obstacle("database "+name, "the server's binlog_do_db leaves it out of the binlog",
				"add binlog_do_db = "+name+" to the option file and restart the server")
		} else if only[0] == "" && slices.Contains(ignored, name) {
			c.obstacle("database "+name, "the server's binlog_ignore_db leaves it out of the binlog",
				"remove binlog_ignore_db = "+name+" from the option file and restart the server")
		}
	}
	return nil
}

// checkRetention checks how long the server keeps a binlog file.
func (c *check) checkRetention(ctx context.Context) error {
	// RDS purges by a setting of its own, and has only this procedure to read it.
	const procedure = "mysql.rds_show_configuration"
	setHours := fmt.Sprintf("CALL mysql.rds_set_configuration('binlog retention hours', %.0f);", fixedRetention.Hours())
	options, allowed, err := c.records(ctx, "CALL "+procedure+"()")
	if err != nil && !errno.Is(err, errno.NoSuchRoutine) {
		return err
	}
	for _, option := range options {
		if option["name"] == "binlog retention hours" {
			hours, _ := strconv.ParseFloat(option["value"], 64) // NULL purges as soon as possible
			c.judgeRetention(time.Duration(hours*float64(time.Hour)), "binlog retention hours", setHours)
			return nil
		}
	}
	if c.settings.Service == preflight.RDS && !allowed {
		c.obstacle("the account "+c.account, "it cannot read the binlog retention, which is zero by default",
			c.grantSQL(privileges{"EXECUTE"}, "PROCEDURE "+procedure)+" "+setHours)
		return nil
	}
	if c.settings.Service == preflight.CloudSQL {
		c.warn("Cloud SQL also limits the binlog by the instance's days of transaction logs, which SQL cannot " +
			"read; see --retained-transaction-log-days of `gcloud sql instances patch`")
	}
	if c.settings.Variables["binlog_expire_logs_auto_purge"] == "OFF" {
		return nil
	}
	for _, v := range []struct {
		name string
		unit time.Duration
	}{{"binlog_expire_logs_seconds", time.Second}, {"expire_logs_days", 24 * time.Hour}} {
		n, _ := strconv.ParseFloat(c.settings.Variables[v.name], 64)
		if n > 0 { // a variable that is zero or absent expires nothing
			fix := c.settings.HowToSet(v.name, strconv.Itoa(int(fixedRetention/v.unit)))
			c.judgeRetention(time.Duration(n*float64(v.unit)), v.name, fix)
			break
		}
	}
	return nil
}

func (c *check) judgeRetention(kept time.Duration, setting, fix string) {
	problem := fmt.Sprintf("keeps its binlog for %v (%s), and after a longer interruption the import copies "+
		"everything again", kept.Round(time.Second), setting)
	switch {
	case kept < minRetention:
		c.obstacle("the server", "it "+problem, fix)
	case kept < advisedRetention:
		c.warn("the source %s; to keep it longer: %s", problem, fix)
	}
}

// checkReplication finds out whether the server is a replica, and checks that it logs what it
// applies.
func (c *check) checkReplication(ctx context.Context) error {
	channels, _, err := c.records(ctx, c.flavor.ReplicaStatusQuery())
	if err != nil {
		return err
	}
	// MariaDB has these without SLAVE MONITOR, which the import does not need.
	running, _, err := c.records(ctx, "SHOW GLOBAL STATUS LIKE 'Slaves\\_running'")
	if err != nil {
		return err
	}
	replicates := len(running) == 1 && running[0]["Value"] != "0"
	hasFilter := false
	for _, channel := range append(channels, c.settings.Variables) {
		replicates = replicates || cmp.Or(channel["Replica_SQL_Running"], channel["Slave_SQL_Running"]) == "Yes"
		for name, text := range channel {
			name = strings.ToLower(name)
			namesObjects := strings.HasSuffix(name, "_db") || strings.HasSuffix(name, "_table")
			if strings.HasPrefix(name, "replicate_") && namesObjects && text != "" {
				hasFilter = true
			}
		}
	}
	readOnly := c.settings.Variables["read_only"] != "OFF" || c.settings.Variables["innodb_read_only"] == "ON"
	// A writable server counts too, because the changes that it applies pass the write block.
	c.result.IsReplica = replicates || readOnly
	if !c.result.IsReplica {
		return nil
	}
	c.warn("the source is a replica or read-only, so it can serve only the copy; name its primary with " +
		"`pelorus import set-source` before applications connect to a gateway")
	if hasFilter {
		c.warn("the source has replication filters; the import lacks any changes that they leave out")
	}
	name := "log_replica_updates"
	if c.settings.Variables[name] == "" {
		name = "log_slave_updates"
	}
	if c.settings.Variables[name] == "OFF" {
		c.obstacle("the server", "it is a replica whose "+name+" is OFF, so its binlog lacks the primary's changes",
			"restart it with "+name+" = ON, or import from its primary")
	}
	return nil
}

// checkConnections checks the limits of the account and the server, and looks for other clients
// that have the account.
func (c *check) checkConnections(ctx context.Context) error {
	// The session's value is the account's limit, or else the server's default.
	_, rows, err := c.conn.QueryAll(ctx, "SELECT @@SESSION.max_user_connections")
	if err != nil {
		return err
	}
	var limits, lifted []string
	if n, _ := strconv.Atoi(rows[0][0].String()); n != 0 && n < minConnections {
		limits = append(limits, fmt.Sprintf("MAX_USER_CONNECTIONS %d (the import needs %d)", n, minConnections))
		lifted = append(lifted, fmt.Sprintf("MAX_USER_CONNECTIONS %d", 10*minConnections))
	}
	definition, err := c.column(ctx, "SHOW CREATE USER CURRENT_USER()")
	if err != nil && !isDenied(err) {
		return err
	}
	src := []byte(strings.Join(definition, ""))
	tokens := parse.Lexemes(src, parse.Mode{Version: parse.AnyVersion})
	for _, name := range []string{"MAX_QUERIES_PER_HOUR", "MAX_UPDATES_PER_HOUR", "MAX_CONNECTIONS_PER_HOUR"} {
		rest := tokens
		rest.Through(name)
		if limit := rest.Take(1).Text(src); limit != "" && limit != "0" {
			limits = append(limits, name)
			lifted = append(lifted, name+" 0")
		}
	}
	if len(limits) > 0 {
		c.obstacle("the account "+c.account, "it is limited by "+strings.Join(limits, " and "),
			// MySQL 5.7 would go on using the old limits.
			"ALTER USER "+c.grantee()+" WITH "+strings.Join(lifted, " ")+"; FLUSH PRIVILEGES;")
	}

	status, _, err := c.records(ctx, "SHOW GLOBAL STATUS LIKE 'Threads\\_connected'")
	if err != nil || len(status) == 0 {
		return err
	}
	used, _ := strconv.Atoi(status[0]["Value"])
	allowed, _ := strconv.Atoi(c.settings.Variables["max_connections"])
	fix := c.settings.HowToSet("max_connections", strconv.Itoa(used+5*minConnections))
	if allowed < minConnections {
		c.obstacle("the server",
			fmt.Sprintf("its max_connections is %d, but the import needs %d", allowed, minConnections), fix)
	} else if allowed-used < minConnections {
		// This is no obstacle, because a running import has some of those in use.
		c.warn("the source has %d connections free, and the import needs about %d: %s",
			allowed-used, minConnections, fix)
	}

	hosts, err := c.column(ctx, "SELECT DISTINCT SUBSTRING_INDEX(host, ':', 1) FROM information_schema.processlist "+
		"WHERE user = SUBSTRING_INDEX(USER(), '@', 1) AND id <> CONNECTION_ID() ORDER BY 1")
	if len(hosts) > 0 {
		c.warn("other clients use the account %s, from %s; with an account of its own, the import can better tell "+
			"its gateways from clients that bypass them", c.account, prose.List(hosts, maxNamed))
	}
	return err
}
