// Package health collects and publishes the status of a tablet's server and host. It polls the
// server, writes the primary's heartbeat, and detects host pauses and blocked disk writes.
// Interpreting the status is left to its readers.
//
// A field that could not be read is absent, with the reason recorded in the status. An absent field
// never means zero or false. A poll is cheap: five statements, or six on a MySQL replica, twice a
// second.
package health

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/agent/fitness"
	"github.com/pelorusdb/pelorus/internal/agent/repl"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/sql/shardschema"
)

// readTimeout bounds one status read. A slower server is reported as not responding.
const readTimeout = 2 * time.Second

// Reader reads the status of one server. It is safe for concurrent use.
type Reader struct {
	db *dba.DB
	// dir is on the file system that the server writes to.
	dir string
	app string
	// settings reads the semi-sync settings.
	settings repl.SemiSyncReader
	// diskFull is true if the last read found less than fullDiskBytes free.
	diskFull atomic.Bool
	// changes is the result of Changes.
	changes atomic.Uint64
	purge   atomic.Pointer[purgeReading]

	mu sync.Mutex
	fl *flavor.Flavor
	// MariaDB reports the number of received heartbeats but not the time of the last one.
	heartbeats      uint64
	lastHeartbeatAt time.Time
	idle            idleTracker
	failure         failureTracker
	trend           diskTrend
	// adminCounts holds the values of adminCounters at the last read.
	adminCounts string
	// ddlCounts is the result of DDLCounters.
	ddlCounts *shardschema.Counters
}

// NewReader creates a Reader for the server behind db, whose data is under dir. app is the
// application user.
func NewReader(db *dba.DB, dir, app string) *Reader { return &Reader{db: db, dir: dir, app: app} }

// SetFlavor sets the server's flavor. Until then, Read queries only whether the server responds.
func (r *Reader) SetFlavor(fl *flavor.Flavor) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.fl = fl
}

// statusBuilder holds a status while it is being assembled.
type statusBuilder struct {
	out  *tabletv1.FullStatus
	fl   *flavor.Flavor
	rows fitness.Rows
	// plugin is not nil if rows.Variables includes its semi-sync settings.
	plugin *flavor.SemiSync
}

func (g *statusBuilder) unknown(field string, err error) {
	g.out.Unknowns[field] = err.Error()
}

// Read fills out with the server's state and its replication, semi-sync, lag and redo status.
// out.Server may already contain the agent's process information. It returns the rows that a
// fitness check would otherwise read again.
func (r *Reader) Read(ctx context.Context, out *tabletv1.FullStatus) fitness.Rows {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	r.mu.Lock()
	g := &statusBuilder{out: out, fl: r.fl}
	r.mu.Unlock()
	if out.Unknowns == nil {
		out.Unknowns = map[string]string{}
	}
	if out.Server == nil {
		out.Server = &tabletv1.ServerStatus{}
	}
	// The disk is read first, because a full one may be why the server does not respond.
	r.disk(g)
	begin := time.Now()
	if g.fl == nil {
		_, err := r.db.Query(ctx, "SELECT 1")
		out.Server.Responding = new(err == nil)
		if err != nil {
			g.unknown("server", err)
		}
		return g.rows
	}
	st, err := r.server(ctx, g)
	out.Server.ProbeDuration = durationpb.New(time.Since(begin))
	out.Server.Responding = new(err == nil)
	if err != nil {
		for _, part := range []string{"server", "replication", "semi_sync", "lag", "redo"} {
			g.unknown(part, err)
		}
		return g.rows
	}
	r.replication(ctx, g, st)
	r.semiSync(ctx, g)
	r.processes(ctx, g)
	r.sidecar(ctx, g)
	r.purgeLag(ctx, g)
	return g.rows
}

func (r *Reader) disk(g *statusBuilder) {
	var fs unix.Statfs_t
	err := errors.New("the disk of an adopted server is not monitored")
	if r.dir != "" {
		err = unix.Statfs(r.dir, &fs)
	}
	if err != nil {
		g.unknown("server.disk_free_bytes", err)
		g.unknown("server.disk_total_bytes", err)
		g.unknown("server.disk_read_only", err)
		g.unknown("server.disk_id", err)
		g.unknown("server.disk_growth_per_hour", err)
		return
	}
	g.out.Server.DiskFreeBytes = new(fs.Bavail * uint64(fs.Bsize))
	r.diskFull.Store(g.out.Server.GetDiskFreeBytes() < fullDiskBytes)
	g.out.Server.DiskTotalBytes = new(fs.Blocks * uint64(fs.Bsize))
	// The disk probe may have detected it.
	g.out.Server.DiskReadOnly = new(fs.Flags&unix.ST_RDONLY != 0 || g.out.Server.GetDiskReadOnly())
	r.describeDisk(g)
}

// variables runs the state query, extended by all other variables that a status needs. A round trip
// costs more than the variables do.
func (r *Reader) variables(ctx context.Context, g *statusBuilder) (*dba.Result, error) {
	state := g.fl.StateQuery() + ", @@GLOBAL.max_connections AS max_connections"
	query := state + ", " + fitness.Columns(g.fl)
	plugin := r.settings.Plugin()
	if plugin != nil {
		query += ", " + strings.TrimPrefix(plugin.VariablesQuery(), "SELECT ")
	}
	res, err := r.db.Query(ctx, query)
	// One missing variable, as after the removal of the plugin, must not hide the server's state.
	if errno.Is(err, errno.UnknownVariable) {
		return r.db.Query(ctx, state)
	}
	if err == nil && len(res.Rows) == 1 {
		g.rows.Variables = res.Map(0)
		g.plugin = plugin
	}
	return res, err
}

func (r *Reader) server(ctx context.Context, g *statusBuilder) (flavor.State, error) {
	res, err := r.variables(ctx, g)
	if err != nil {
		return flavor.State{}, err
	}
	if len(res.Rows) != 1 {
		return flavor.State{}, fmt.Errorf("the server state query returned %d rows", len(res.Rows))
	}
	row := res.Map(0)
	st := g.fl.ParseState(row)
	s := g.out.Server
	if n, err := strconv.ParseUint(row["max_connections"], 10, 32); err == nil {
		s.MaxConnections = new(uint32(n))
	}
	s.Flavor, s.Version, s.ServerId, s.ServerUuid = new(g.fl.Name()), st.Version, st.ServerID, st.ServerUUID
	s.ReadOnly, s.SuperReadOnly, s.OfflineMode = st.ReadOnly, st.SuperReadOnly, st.OfflineMode
	s.Executed, s.Purged, s.BinlogPos, s.BinlogState = st.Executed, st.Purged, st.BinlogPos, st.BinlogState
	if g.fl.IsMariaDB() {
		for _, f := range []string{"server_uuid", "super_read_only", "offline_mode", "purged"} {
			g.out.Unknowns["server."+f] = "not available on MariaDB"
		}
	} else {
		for _, f := range []string{"binlog_pos", "binlog_state"} {
			g.out.Unknowns["server."+f] = "not available on MySQL"
		}
	}
	return st, nil
}

func (r *Reader) replication(ctx context.Context, g *statusBuilder, st flavor.State) {
	res, err := r.db.Query(ctx, g.fl.ReplicaStatusQuery())
	if err != nil {
		g.unknown("replication", err)
		return
	}
	g.rows.Replica = res
	if len(res.Rows) == 0 {
		g.out.Replication = &tabletv1.ReplicationStatus{Configured: new(false)}
		return
	}
	rs := g.fl.ParseReplicaStatus(res.Map(0))
	p := &tabletv1.ReplicationStatus{
		Configured: new(true), SourceHost: rs.SourceHost, SourcePort: rs.SourcePort, SourceUuid: rs.SourceUUID,
		SourceServerId: rs.SourceServerID, Receiver: rs.Receiver, Applier: rs.Applier,
		LastIoErrno: rs.LastIOErrno, LastIoError: rs.LastIOError, LastSqlErrno: rs.LastSQLErrno,
		LastSqlError: rs.LastSQLError, RelayLogBytes: rs.RelayLogBytes,
		Received: repl.Received(g.fl, rs, st), Applied: st.Executed, AutoPosition: rs.AutoPosition,
	}
	if rs.Delay != nil {
		p.Delay = durationpb.New(time.Duration(*rs.Delay) * time.Second)
	}
	if len(res.Rows) > 1 {
		g.out.Unknowns["replication"] = fmt.Sprintf("the server has %d sources; only the first is reported",
			len(res.Rows))
	}
	if p.Received == nil {
		g.out.Unknowns["replication.received"] = "the server has received nothing since it started"
	}
	r.failure.apply(p, time.Now())
	g.out.Replication = p
	g.lag().SecondsBehind = rs.SecondsBehind
	if rs.SecondsBehind == nil {
		g.out.Unknowns["lag.seconds_behind"] = "replication is not running"
	}
	if g.fl.IsMariaDB() {
		g.out.Unknowns["replication.source_uuid"] = "not available on MariaDB"
	}
	r.heartbeatsReceived(ctx, g, rs)
	if p.LastHeartbeatAt == nil && p.Heartbeats != nil {
		g.out.Unknowns["replication.last_heartbeat_at"] = "no heartbeat received yet; a source sends heartbeats " +
			"only when idle"
	}
	if p.SilentFor = r.idle.idleTime(p, rs.ReadPosition, time.Now()); p.SilentFor == nil {
		g.out.Unknowns["replication.silent_for"] = "the receiver has not been observed for long enough"
	}
}

// heartbeatsReceived fills in the receiver's heartbeat fields. MySQL reports the time of the last
// heartbeat. For MariaDB it is derived from the counter.
func (r *Reader) heartbeatsReceived(ctx context.Context, g *statusBuilder, rs flavor.ReplicaStatus) {
	p := g.out.Replication
	if g.fl.IsMariaDB() {
		p.Heartbeats = rs.Heartbeats
		if rs.HeartbeatMS != nil {
			p.HeartbeatPeriod = durationpb.New(time.Duration(*rs.HeartbeatMS) * time.Millisecond)
		}
		if rs.Heartbeats != nil {
			p.LastHeartbeatAt = r.trackHeartbeats(*rs.Heartbeats)
		}
		return
	}
	res, err := r.db.Query(ctx,
		"SELECT s.COUNT_RECEIVED_HEARTBEATS, UNIX_TIMESTAMP(s.LAST_HEARTBEAT_TIMESTAMP), c.HEARTBEAT_INTERVAL"+
			" FROM performance_schema.replication_connection_status s JOIN "+
			"performance_schema.replication_connection_configuration c"+
			" USING (CHANNEL_NAME)")
	if err != nil || len(res.Rows) == 0 {
		if err == nil {
			err = fmt.Errorf("performance_schema has no row for the receiver")
		}
		g.unknown("replication.heartbeats", err)
		return
	}
	var count uint64
	var at, period float64
	if _, err := fmt.Sscan(res.Text(0, 0), &count); err == nil {
		p.Heartbeats = &count
	}
	if _, err := fmt.Sscan(res.Text(0, 1), &at); err == nil && at > 0 {
		p.LastHeartbeatAt = timestamppb.New(time.UnixMicro(int64(at * 1e6)))
	}
	if _, err := fmt.Sscan(res.Text(0, 2), &period); err == nil {
		p.HeartbeatPeriod = durationpb.New(time.Duration(period * float64(time.Second)))
	}
}

// trackHeartbeats returns when the heartbeat counter last changed, or nil if it never has.
func (r *Reader) trackHeartbeats(n uint64) *timestamppb.Timestamp {
	r.mu.Lock()
	defer r.mu.Unlock()
	if n != r.heartbeats {
		// A counter that was reset to zero is no heartbeat.
		if n > 0 {
			r.lastHeartbeatAt = time.Now()
		}
		r.heartbeats = n
	}
	if r.lastHeartbeatAt.IsZero() {
		return nil
	}
	return timestamppb.New(r.lastHeartbeatAt)
}

func (g *statusBuilder) lag() *tabletv1.LagStatus {
	if g.out.Lag == nil {
		g.out.Lag = &tabletv1.LagStatus{}
	}
	return g.out.Lag
}

func (r *Reader) semiSync(ctx context.Context, g *statusBuilder) {
	var values map[string]string
	defer func() { r.trackChanges(values) }()
	plugin := g.plugin
	settings := g.rows.Variables
	var err error
	if plugin == nil {
		plugin, settings, err = r.settings.Read(ctx, r.db, g.fl)
	}
	if err != nil {
		g.unknown("semi_sync", err)
		return
	}
	if plugin == nil {
		g.out.SemiSync = &tabletv1.SemiSyncStatus{Available: new(false)}
		return
	}
	counters, err := r.db.Query(ctx,
		"SHOW GLOBAL STATUS WHERE variable_name LIKE 'Rpl\\_semi\\_sync%' OR variable_name IN ('Threads_connected', "+
			"'Threads_running', 'Uptime', '"+strings.Join(adminCounters, "', '")+"', "+shardschema.VariablesSQL()+")")
	if err != nil {
		g.unknown("semi_sync", err)
		return
	}
	values = counters.Pairs()
	ss := plugin.ParseSemiSync(settings, values)
	g.out.SemiSync = &tabletv1.SemiSyncStatus{
		Available: new(true), SourceEnabled: ss.SourceEnabled, ReplicaEnabled: ss.ReplicaEnabled,
		ReplicaActive: ss.ReplicaActive,
		Clients:       ss.Clients, WaitPoint: ss.WaitPoint, TimeoutMs: ss.TimeoutMS, NoTx: ss.NoTx,
		WaitNoReplica: ss.WaitNoReplica, AckCount: ss.AckCount, YesTx: ss.YesTx,
	}
	if ss.AckCount == nil {
		g.out.Unknowns["semi_sync.ack_count"] = "not configurable on this server, which always waits for one ACK"
	}
	var n uint64
	if _, err := fmt.Sscan(values["Threads_connected"], &n); err == nil {
		g.out.Server.ThreadsConnected = new(uint32(n))
	}
	if _, err := fmt.Sscan(values["Threads_running"], &n); err == nil {
		g.out.Server.ThreadsRunning = new(uint32(n))
	}
	if _, err := fmt.Sscan(values["Uptime"], &n); err == nil {
		g.out.Server.UptimeSeconds = new(n)
	}
}

// processes scans the process list for a blocked applier and for commits that have waited at least
// a second for a semi-sync ACK. The server's own counter includes only group commit leaders.
// Shorter waits are normal: about every other poll sees the heartbeat waiting.
func (r *Reader) processes(ctx context.Context, g *statusBuilder) {
	res, err := r.db.Query(ctx, "SHOW PROCESSLIST")
	if err != nil {
		g.unknown("server.stuck_commits", err)
		return
	}
	user, state, since := -1, -1, -1 // since: "Time", whole seconds in that state
	for i, c := range res.Columns {
		switch c.Name {
		case "User":
			user = i
		case "State":
			state = i
		case "Time":
			since = i
		}
	}
	// A count from a partial list would be too low, so it stays unknown.
	if min(user, state, since) < 0 || res.Truncated {
		return
	}
	var stuck uint32
	awaited, blocked := false, false
	for i := range res.Rows {
		if g.fl.IsStuckCommit(res.Text(i, state)) && res.Text(i, since) != "0" {
			stuck++
			awaited = awaited || g.fl.AwaitsAck(res.Text(i, state))
		}
		blocked = blocked || g.fl.IsBlockedApplier(res.Text(i, user), res.Text(i, state))
	}
	g.out.Server.StuckCommits = &stuck
	if ss := g.out.SemiSync; ss != nil {
		ss.WaitingForAck = &awaited
	}
	if p := g.out.Replication; p.GetConfigured() {
		p.ApplierBlocked = &blocked
	}
}

// sidecar reads the last term marker, the latest heartbeat and the undecided redo records in one
// statement.
func (r *Reader) sidecar(ctx context.Context, g *statusBuilder) {
	// Younger ones are being committed.
	const waiting = flavor.Sidecar + ".redo WHERE seq = 0 AND created_at < NOW(6) - INTERVAL 2 SECOND"
	const query = "SELECT (SELECT MAX(term) FROM " + flavor.Sidecar + ".term_marker)," +
		" (SELECT TIMESTAMPDIFF(MICROSECOND, ts, UTC_TIMESTAMP(6)) FROM " + flavor.Sidecar +
		".heartbeat ORDER BY term DESC, ts DESC LIMIT 1)," +
		" (SELECT COUNT(*) FROM " + waiting + ")," +
		" (SELECT UNIX_TIMESTAMP(MIN(created_at)) FROM " + waiting + ")"
	res, err := r.db.Query(ctx, query)
	if err != nil {
		for _, part := range []string{"primary_term", "lag.heartbeat_lag", "redo"} {
			g.unknown(part, err)
		}
		return
	}
	var term, undecided uint64
	if _, err := fmt.Sscan(res.Text(0, 0), &term); err == nil {
		g.out.PrimaryTerm = &term
	}
	var micros int64
	if _, err := fmt.Sscan(res.Text(0, 1), &micros); err == nil {
		// The timestamp comes from the primary's clock, which may be ahead.
		g.lag().HeartbeatLag = durationpb.New(time.Duration(max(0, micros)) * time.Microsecond)
	} else {
		g.out.Unknowns["lag.heartbeat_lag"] = "no primary has written a heartbeat yet"
	}
	g.out.Redo = &tabletv1.RedoStatus{}
	if _, err := fmt.Sscan(res.Text(0, 2), &undecided); err == nil {
		g.out.Redo.Undecided = new(uint32(undecided))
	}
	var oldest float64
	if _, err := fmt.Sscan(res.Text(0, 3), &oldest); err == nil && oldest > 0 {
		g.out.Redo.OldestAt = timestamppb.New(time.UnixMicro(int64(oldest * 1e6)))
	}
}
