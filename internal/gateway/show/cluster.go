package show

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/busv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/clients"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/meta"
	"github.com/pelorusdb/pelorus/internal/insight"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

// visibleClients returns the clients of this gateway that the user may see.
func (h *Handler) visibleClients() (list []clients.Info) {
	for _, c := range h.cfg.Clients.List() {
		info := c.Info()
		if info.User == h.meta.User.Account().Name.User || h.meta.Grants().Global().Has(grant.Process) {
			list = append(list, info)
		}
	}
	return list
}

// Connections runs SHOW PELORUS CONNECTIONS, the process list of all gateways.
func (h *Handler) Connections() (*Result, error) {
	req := &busv1.ListConnections{Filter: new(busv1.ConnectionFilter)}
	// As on a server, users without PROCESS see only their own connections.
	if !h.meta.Grants().Global().Has(grant.Process) {
		req.Filter.User = &h.meta.User.Account().Name.User
	}
	var res bus.Connections
	if err := h.meta.WithTopo(grant.Process, func(ctx context.Context) (err error) {
		res, err = bus.AskConnections(ctx, h.meta.Topo, req)
		return err
	}); err != nil {
		return nil, err
	}
	var rows [][]string
	for _, c := range res.List {
		rows = append(rows, []string{
			fmt.Sprint(c.GetId()), c.GetGateway(), c.GetUser(), c.GetHost(), c.GetKeyspace(), c.GetCommand(),
			fmt.Sprint(c.GetSeconds()),
		})
	}
	// A gateway that does not answer leaves the list incomplete, but does not fail the statement.
	h.session.AddWarnings(backend.Conditions("Warning", res.Warnings...))
	columns := []string{"Id", "Gateway", "User", "Host", "db", "Command", "Time"}
	return NewResult(columns, rows...), nil
}

// Digests runs SHOW PELORUS DIGESTS. Without the PROCESS privilege, a user sees only their own.
func (h *Handler) Digests(st *parse.ShowStmt) (*Result, error) {
	if st.HasLike || st.Where != nil || st.Limit != nil {
		return nil, errcode.New(errcode.BadQueryRequest,
			"SHOW PELORUS DIGESTS takes no LIKE, WHERE or LIMIT; use the filters of `pelorus queries top`")
	}
	req := &controlv1.ListDigestsRequest{Limit: new(uint32(insight.MaxListed))}
	all := h.meta.Grants().Global().Has(grant.Process)
	if !all {
		req.User = &h.meta.User.Account().Name.User
	}
	var res *controlv1.ListDigestsResponse
	if err := h.meta.WithTopo(grant.Process, func(ctx context.Context) (err error) {
		res, err = h.cfg.Insight.Digests(ctx, req, nil)
		return err
	}); err != nil {
		return nil, err
	}
	millis := func(d interface{ AsDuration() time.Duration }) string {
		return fmt.Sprintf("%.3f", d.AsDuration().Seconds()*1000)
	}
	var rows [][]string
	for _, d := range res.GetDigests() {
		if !all && d.GetUser() != h.meta.User.Account().Name.User { // an empty filter matches every user
			continue
		}
		advice := ""
		if list := d.GetAdvice(); len(list) > 0 && all { // it can name the tables behind a view
			advice = list[0].GetText()
		}
		rows = append(rows, []string{
			d.GetDigest(), d.GetUser(), d.GetKeyspace(), d.GetText(), d.GetPlanType(), fmt.Sprint(d.GetCalls()),
			fmt.Sprint(d.GetErrors()), millis(d.GetTotalTime()), millis(d.GetP50()), millis(d.GetP99()),
			millis(d.GetMax()), fmt.Sprint(d.GetRowsReturned()), fmt.Sprint(d.GetRowsAffected()),
			fmt.Sprintf("%.1f", insight.ShardsPerCall(d)), d.GetLastSeen().AsTime().Format(time.DateTime), advice,
		})
	}
	// The totals lack these gateways, and must not look complete.
	for _, g := range res.GetGateways().GetMissing() {
		missing := errcode.New(errcode.StatisticsMissing, g.GetName(), g.GetReason())
		h.session.AddWarnings(backend.Conditions("Warning", missing))
	}
	return NewResult([]string{
		"Digest", "User", "Keyspace", "Query", "Plan_type", "Calls", "Errors", "Total_ms", "P50_ms", "P99_ms", "Max_ms",
		"Rows_returned", "Rows_affected", "Shards_per_call", "Last_seen", "Advice",
	}, rows...), nil
}

// Rules runs SHOW PELORUS RULES, given the rules that this gateway applies. It does not need etcd.
func (h *Handler) Rules(st *parse.ShowStmt, rules []*controlv1.QueryRuleStatus) (*Result, error) {
	if !h.meta.Grants().Global().Has(grant.Process) { // rules name other users and databases
		return nil, errcode.New(errcode.PrivilegeNeeded, "PROCESS")
	}
	if st.HasLike || st.Where != nil || st.Limit != nil {
		return nil, errcode.New(errcode.BadQueryRequest, "SHOW PELORUS RULES takes no LIKE, WHERE or LIMIT")
	}
	var rows [][]string
	for _, status := range rules {
		r := status.GetRule()
		rows = append(rows, []string{
			r.GetName(), r.GetDigest(), r.GetUser(), r.GetKeyspace(), insight.RuleActions(r, time.Now()),
			fmt.Sprint(status.GetMatched()), fmt.Sprint(status.GetRejected()), fmt.Sprint(status.GetWarned()),
		})
	}
	columns := []string{"Name", "Digest", "User", "Keyspace", "Action", "Matched", "Rejected", "Warned"}
	return NewResult(columns, rows...), nil
}

// Migrations runs SHOW PELORUS MIGRATIONS for the tables that the user may alter. Details can
// quote rows, so they need the SELECT privilege.
func (h *Handler) Migrations(st *parse.ShowStmt) (*Result, error) {
	if st.Where != nil || st.Limit != nil {
		return nil, errcode.New(errcode.Unsupported, "WHERE or LIMIT in SHOW PELORUS MIGRATIONS", "use LIKE")
	}
	list := new(controlv1.ListMigrationsResponse)
	if err := h.meta.AskControl(new(controlv1.ListMigrationsRequest), list); err != nil {
		return nil, err
	}
	var rows [][]string
	snap := h.meta.Targets.Current()
	for _, m := range list.GetMigrations() {
		if isOfDroppedDatabase(m, meta.LiveDatabase(snap, m.GetSpec().GetKeyspace())) {
			continue
		}
		granted := h.meta.Grants().On(m.GetSpec().GetKeyspace(), m.GetTable())
		for _, table := range m.GetFurtherTables() { // the detail can quote a row of any of them
			granted &= h.meta.Grants().On(m.GetSpec().GetKeyspace(), table)
		}
		if !granted.Has(grant.Alter) || st.HasLike && !value.Like(m.GetId(), st.Like) {
			continue
		}
		// Each shard copies its own rows, so the progress is their sum.
		var done, total uint64
		for _, shard := range m.GetShards() {
			done += shard.GetRows()
			total += shard.GetTotalRows()
		}
		if !granted.Has(grant.Select) {
			m.Detail = nil
		}
		rows = append(rows, []string{
			m.GetId(), m.GetTable(), m.GetState(), m.GetMethod(), fmt.Sprint(done), fmt.Sprint(total),
			m.GetSpec().GetSql(), h.cfg.Sealer.Open(m.GetDetail()),
		})
	}
	columns := []string{"Migration", "Table", "State", "Method", "Rows", "Estimated_rows", "Statement", "Detail"}
	return NewResult(columns, rows...), nil
}

// isOfDroppedDatabase reports whether a migration ran in a database that no longer exists. db has
// that name now, or is nil. It may belong to another tenant, and a failure's detail can quote rows.
func isOfDroppedDatabase(m *controlv1.Migration, db *discovery.Database) bool {
	// A drop waits for the open migrations, so the clocks of two hosts need not decide about those.
	if !slices.Contains([]string{"complete", "reverted", "failed", "cancelled"}, m.GetState()) {
		return false
	}
	return db == nil || m.GetCreatedAt().AsTime().Before(db.Record.GetCreatedAt().AsTime())
}
