package preflight

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

// Service is a hosted service, whose customers cannot run SET GLOBAL.
type Service uint8

// The services that ReadSettings recognizes.
const (
	UnknownService Service = iota
	RDS                    // also Aurora
	CloudSQL
)

// Settings are the global variables of a server that concern a movement.
type Settings struct {
	// Variables has those that the server knows, by their names in lower case.
	Variables map[string]string
	Service   Service
}

// settingsQuery leaves out most variables, because it runs for each of thousands of databases.
const settingsQuery = "SHOW GLOBAL VARIABLES WHERE Variable_name LIKE '%bin%' OR Variable_name LIKE 'cloudsql%' OR " +
	"Variable_name LIKE 'replicate%' OR Variable_name IN ('aurora_version', 'basedir', 'expire_logs_days', " +
	"'gtid_mode', 'innodb_read_only', 'log_replica_updates', 'log_slave_updates', 'lower_case_table_names', " +
	"'max_connections', 'partial_revokes', 'read_only', 'version')"

// ReadSettings returns the settings of a server. It needs no privilege.
func ReadSettings(ctx context.Context, conn *client.Conn) (Settings, error) {
	s := Settings{Variables: map[string]string{}}
	err := conn.EachRow(ctx, settingsQuery, func(row []string) {
		name := strings.ToLower(row[0])
		s.Variables[name] = row[1]
		if strings.HasPrefix(name, "cloudsql_") {
			s.Service = CloudSQL
		}
	})
	if err != nil {
		return s, fmt.Errorf("read the server's variables: %w", err)
	}
	switch {
	case strings.HasPrefix(s.Variables["basedir"], "/rdsdbbin/"), s.Variables["aurora_version"] != "":
		s.Service = RDS
	case strings.Contains(s.Variables["version"], "-google"):
		s.Service = CloudSQL
	}
	return s, nil
}

// HowToSet returns the fix that gives a dynamic variable a value. It starts with the statement.
func (s Settings) HowToSet(name, want string) string {
	statement := "SET GLOBAL " + name + " = " + cmp.Or(want, "''") + "; "
	switch s.Service {
	case RDS:
		return statement + "on RDS and Aurora, set " + name + " in the parameter group instead"
	case CloudSQL:
		return statement + "on Cloud SQL, set the database flag " + name + " instead"
	}
	return statement + "a hosted service has a parameter or flag for it"
}

const enableGTIDs = "SET GLOBAL enforce_gtid_consistency = ON, then set gtid_mode to OFF_PERMISSIVE, ON_PERMISSIVE " +
	"and ON in that order"

// CheckBinlog returns an Obstacle for each setting with which the binlog would lack row changes, or
// could not be followed. This mainly concerns servers that Pelorus did not start.
func (s Settings) CheckBinlog() error {
	var errs []error
	if s.Variables["log_bin"] == "OFF" {
		fix := map[Service]string{
			UnknownService: "start the server with log_bin and a server_id",
			RDS: "on RDS, turn on automated backups; on Aurora, set binlog_format to ROW in the cluster's " +
				"parameter group, restart the writer, and use the writer's endpoint",
			CloudSQL: "turn on point-in-time recovery: gcloud sql instances patch INSTANCE --enable-bin-log",
		}[s.Service]
		errs = append(errs, Obstacle("the server", "its log_bin is OFF, but streaming requires ON", fix))
	}
	for _, required := range flavor.RequiredSettings() {
		has, exists := s.Variables[required.Name]
		if !exists || required.NeededBy&flavor.Streams == 0 || required.IsMetBy(has) {
			continue
		}
		fix := s.HowToSet(required.Name, required.Value)
		if required.Change == flavor.AtLogin {
			fix += "; then reconnect applications"
		}
		errs = append(errs, Obstacle("the server", "its "+required.Problem(has), fix))
	}
	switch mode := s.Variables["gtid_mode"]; {
	case strings.HasSuffix(mode, "_PERMISSIVE"):
		nearest := strings.TrimSuffix(mode, "_PERMISSIVE")
		errs = append(errs, Obstacle("the server", "its gtid_mode is "+mode+", but streaming requires ON or OFF",
			s.HowToSet("gtid_mode", nearest)))
	case mode == "OFF" && s.Variables["binlog_order_commits"] == "OFF":
		// The tailer could tell which transactions are visible only at moments without any commit.
		errs = append(errs, Obstacle("the server",
			"its binlog_order_commits is OFF, but streaming without GTIDs requires ON",
			s.HowToSet("binlog_order_commits", "ON")))
	}
	return errors.Join(errs...)
}

// CheckGTIDs returns an Obstacle if a tablet's server has no GTIDs. Streams can do without them,
// but agents report positions as GTIDs.
func CheckGTIDs(ctx context.Context, conn *client.Conn) error {
	if conn.IsMariaDB() {
		return nil
	}
	_, rows, err := conn.QueryAll(ctx, "SELECT @@GLOBAL.gtid_mode")
	if err != nil || rows[0][0].String() != "OFF" { // CheckBinlog reports the permissive modes
		return err
	}
	return Obstacle("the server", "its gtid_mode is OFF, but a tablet requires ON", enableGTIDs)
}

// checkBinlogSettings rejects a server whose binlog would not contain all row changes.
func checkBinlogSettings(ctx context.Context, conn *client.Conn) error {
	settings, err := ReadSettings(ctx, conn)
	if err != nil {
		return err
	}
	_, rows, err := conn.QueryAll(ctx, "XA RECOVER")
	if errno.Is(err, errno.XAFailed) {
		err = nil // MySQL requires XA_RECOVER_ADMIN, which the account of an external server may lack
	}
	if len(rows) > 0 {
		err = Obstacle("the server",
			fmt.Sprintf("it has %d prepared XA transactions, whose rows would be missed if they commit later",
				len(rows)),
			"list them with XA RECOVER and end them with XA COMMIT or XA ROLLBACK")
	}
	return errors.Join(settings.CheckBinlog(), err)
}
