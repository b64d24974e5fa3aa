package gateway

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	rpc "connectrpc.com/connect"
	collector "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	otlp "go.opentelemetry.io/proto/otlp/trace/v1"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/gatewayv1"
	"github.com/pelorusdb/pelorus/internal/api/gatewayv1/gatewayv1connect"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/insight"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

// insightFixture has two gateways. Customer 1 is on shard -80 and customer 4 on 80-.
type insightFixture struct {
	*fixture
	peer     *fixture
	cluster  *insight.Cluster
	receiver *traceReceiver
}

func TestInsight(t *testing.T) {
	t.Parallel()
	forFlavorsOfTier(t, func(t *testing.T, flavor string) {
		receiver, url := startTraceReceiver(t)
		b := insightFixture{receiver: receiver, fixture: newFixtureWith(t, flavor, func(c *Config) {
			c.Traces.Endpoint, c.SlowQueryTime = url, 50*time.Millisecond
		})}
		b.peer, b.cluster = b.peerWith(t, func(*Config) {}), insight.NewCluster(b.topo, nil, nil)
		defer b.cluster.Close()
		mustExec(t, b.dial(t, "shop"), "CREATE TABLE sbtest1 (id int PRIMARY KEY, v int, email varchar(40), "+
			"KEY (email)); INSERT INTO sbtest1 VALUES (1, 1, 'secret1'), (4, 1, 'secret4')")
		b.newUser(t, "app", "ALL ON shop.*")
		awaitCatalog(t, "both registrations", func() bool {
			list, _ := bus.Gateways(t.Context(), b.topo)
			return len(list) == 2
		})
		t.Run("digests", b.digests)
		t.Run("prepared statements", b.preparedDigests)
		t.Run("plans", b.plans)
		t.Run("block", b.block)
		t.Run("limits", b.limits)
		t.Run("traces", b.traces)
		t.Run("no literals", b.noLiterals)
		t.Run("guard rails", b.guardRails)
		t.Run("coverage", b.coverage)
		t.Run("queues", b.queues)
		t.Run("rules at the start", b.rulesAtStart)
	})
}

func succeeds(t *testing.T, c *client.Conn, line string) {
	t.Helper()
	if got := runLine(c, line); strings.Contains(got, "error") {
		t.Errorf("%s: %s", line, got)
	}
}

func digestOf(sql string) string {
	n, _ := parse.Normalize([]byte(sql), parse.Mode{})
	return insight.FormatDigest(n.ID)
}

// digest waits until the gateways have recorded a number of calls, which they do after responding.
func (b insightFixture) digest(t *testing.T, user, sql string, calls uint64) (d *controlv1.QueryDigest) {
	t.Helper()
	awaitCatalog(t, fmt.Sprint(calls, " calls of ", sql), func() bool {
		res, err := b.cluster.Digests(t.Context(),
			&controlv1.ListDigestsRequest{Digest: new(digestOf(sql)), User: &user, History: new(true)}, nil)
		if err != nil {
			t.Fatal(err)
		}
		d = append(res.GetDigests(), nil)[0]
		return d.GetCalls() >= calls
	})
	return d
}

func summary(d *controlv1.QueryDigest) string {
	return fmt.Sprintf("%s calls=%d errors=%d/%d rows=%d/%d shards=%d", d.GetPlanType(), d.GetCalls(), d.GetErrors(),
		d.GetLastErrno(), d.GetRowsReturned(), d.GetRowsAffected(), d.GetShards())
}

func (b insightFixture) digests(t *testing.T) {
	here, there := b.login(t, "app", "shop"), b.peer.login(t, "app", "shop")
	mustExec(t, here, "SELECT v FROM sbtest1 WHERE id = 1 /* secret */")
	mustExec(t, there, "select v from sbtest1 where id=4; SELECT v FROM sbtest1 WHERE id = -9")
	mustExec(t, here, "PREPARE p FROM 'SELECT v FROM sbtest1 WHERE id = ?'; SET @a = 4; EXECUTE p USING @a")
	succeeds(t, there, "@exec SELECT v FROM sbtest1 WHERE id = 1")
	rows(t, b.open(t, "shop", ""), "SELECT v FROM sbtest1 WHERE id = ?", 1)
	rows(t, b.open(t, "shop", ""), "SELECT v FROM sbtest1 WHERE v = ? ORDER BY id", 1)
	mustExec(t, here, "SELECT id FROM sbtest1 WHERE id IN (1, 4); SELECT id FROM sbtest1 WHERE id IN (1, 4, 1)")
	mustExec(t, here, "BEGIN; UPDATE sbtest1 SET v = v + 1; COMMIT")
	expect(t, here, "INSERT INTO sbtest1 VALUES (1, 1, 'secret')", "error 1062")
	for _, c := range []struct {
		user, sql string
		calls     uint64
		want      string
	}{
		{"app", "SELECT v FROM sbtest1 WHERE id = ?", 5, "single-shard calls=5 errors=0/0 rows=4/0 shards=5"},
		{"root", "SELECT v FROM sbtest1 WHERE id = ?", 1, "single-shard calls=1 errors=0/0 rows=1/0 shards=1"},
		{"root", "SELECT v FROM sbtest1 WHERE v = ? ORDER BY id", 1, "scatter calls=1 errors=0/0 rows=2/0 shards=2"},
		{"app", "SELECT id FROM sbtest1 WHERE id IN (?)", 2, "multi-shard calls=2 errors=0/0 rows=4/0 shards=4"},
		{"app", "UPDATE sbtest1 SET v = v + ?", 1, "scatter calls=1 errors=0/0 rows=0/2 shards=2"},
		{"app", "COMMIT", 1, "local calls=1 errors=0/0 rows=0/0 shards=2"},
		{"app", "INSERT INTO sbtest1 VALUES (?)", 1, "single-shard calls=1 errors=1/1062 rows=0/0 shards=1"},
	} {
		d, recent := b.digest(t, c.user, c.sql, c.calls), uint64(0)
		for _, p := range d.GetHistory() {
			recent += p.GetCalls()
		}
		if got := summary(d); got != c.want || recent != c.calls || d.GetP50().AsDuration() <= 0 {
			t.Errorf("%s: %s, want %s; %d recent calls, p50 %v", c.sql, got, c.want, recent, d.GetP50())
		}
	}
	// Both gateways contribute to a period, and to the uses of a key.
	period, err := b.cluster.Digests(t.Context(), &controlv1.ListDigestsRequest{
		Digest: new(digestOf("SELECT v FROM sbtest1 WHERE id = ?")), Window: durationpb.New(time.Hour),
		Order: controlv1.DigestOrder_DIGEST_ORDER_CALLS.Enum(),
	}, nil)
	if got := summary(append(period.GetDigests(), nil)[0]); got != "single-shard calls=5 errors=0/0 rows=4/0 shards=5" {
		t.Errorf("in the last hour: %s, %v", got, err)
	}
	hot, err := b.cluster.HotSpots(t.Context(), &controlv1.GetHotSpotsRequest{Window: durationpb.New(time.Hour)}, true)
	if key := append(hot.GetKeys(), nil)[0]; key.GetValue() != "1" || key.GetShard() != "-80" || key.GetUses() != 8 {
		t.Errorf("the hottest keys: %v, %v", hot, err)
	}
	own := runLine(there, "SHOW PELORUS DIGESTS")
	if !strings.Contains(own, "IN (...)") || strings.Contains(own, "root") {
		t.Errorf("app sees, through the other gateway:\n%s", own)
	}
	if all := runLine(b.dial(t, ""), "SHOW PELORUS DIGESTS"); !strings.Contains(all, "app") {
		t.Errorf("root sees:\n%s", all)
	}
}

func (b insightFixture) preparedDigests(t *testing.T) {
	c := b.login(t, "app", "shop")
	const misspelled = "SELECT mail FROM sbtest1 WHERE id = 1 AND email = 'secret1'"
	expect(t, c, "@exec "+misspelled, "error 1054")
	expect(t, c, "@exec SELECT v FROM sbtest1 WHERE email = 'it's secret o'clock'", "error 1064") // see noLiterals
	if got := summary(b.digest(t, "app", misspelled, 1)); got != "none calls=1 errors=1/1054 rows=0/0 shards=0" {
		t.Errorf("a failed prepare: %s", got)
	}
	// A server holds the cursor of the first query, and the gateway that of the second.
	for _, query := range []string{
		"SELECT n FROM sbtest1, (SELECT 1 AS n UNION SELECT 2) AS two WHERE id = 1",
		"SELECT id, v FROM sbtest1 ORDER BY id",
	} {
		st, err := c.Prepare(t.Context(), query)
		if err != nil {
			t.Fatal(err)
		}
		packets(t, c, wire.ResponseCursor, wire.AppendStmtExecute(nil, st.ID, wire.CursorReadOnly, nil, nil, 0))
		packets(t, c, wire.ResponseFetch, wire.AppendFetch(nil, st.ID, 1))
		b.gw.digests.CompleteBatch(time.Now())
		packets(t, c, wire.ResponseFetch, wire.AppendFetch(nil, st.ID, 5))
		mustExec(t, c, "DO 0") // the session counts the rows before it reads the next command
		if d := b.digest(t, "app", query, 1); d.GetRowsReturned() != 2 || d.GetCalls() != 1 {
			t.Errorf("%s through a cursor: %s", query, summary(d))
		}
	}
}

// slowRules is a store whose first reads of the query rules fail.
type slowRules struct {
	topo.Store
	reads atomic.Int32
}

func (s *slowRules) Get(ctx context.Context, key string) (topo.KV, error) {
	if key == topo.QueryRulesRange && s.reads.Add(1) <= 3 {
		return topo.KV{}, context.DeadlineExceeded
	}
	return s.Store.Get(ctx, key)
}

func (b insightFixture) rulesAtStart(t *testing.T) {
	const blocked = "SELECT email, v FROM sbtest1 WHERE id = 1"
	b.setRule(t, &topov1.QueryRule{Name: new("early"), Digest: new(digestOf(blocked)), Block: new(true)})
	late := b.peerGatewayOn(t, b.gw.cfg, topo.New(&slowRules{Store: b.topo.Store}))
	expect(t, late.dial(t, "shop"), blocked, "error 1148")
}

func (b insightFixture) plans(t *testing.T) {
	const byEmail = "SELECT id FROM sbtest1 WHERE v = 2 AND email = 'secret1' ORDER BY id LIMIT 777"
	mustExec(t, b.login(t, "app", "shop"), byEmail)
	if advice := b.digest(t, "app", byEmail, 1).GetAdvice(); len(advice) != 1 || advice[0].GetColumn() != "email" {
		t.Errorf("advice: %v", advice)
	}
	p, err := b.cluster.Explain(t.Context(), &controlv1.ExplainQueryRequest{Digest: new(digestOf(byEmail))})
	leaf := p.GetRoot()
	for len(leaf.GetInputs()) > 0 {
		leaf = leaf.GetInputs()[0]
	}
	if text := p.String(); err != nil || leaf == p.GetRoot() || leaf.GetOperator() != "Route" || !leaf.GetScatter() ||
		strings.Contains(text, "secret") || strings.Contains(text, "777") {
		t.Errorf("plan of the digest: %v, %v", p, err)
	}
	for sql, want := range map[string]string{
		"SELECT * FROM sbtest1 WHERE id = 1":                            "single-shard",
		"SELECT * FROM sbtest1 WHERE id > 1":                            "scatter Add id =",
		"DELETE FROM sbtest1 WHERE email IN ('a', 'b')":                 "scatter ON `shop`.`sbtest1` (`email`)",
		"SELECT * FROM sbtest1 a JOIN sbtest1 b USING (id) WHERE b.v=1": "scatter ON `shop`.`sbtest1` (`v`)",
	} {
		p, err := b.cluster.Explain(t.Context(), &controlv1.ExplainQueryRequest{Sql: &sql, Keyspace: new("shop")})
		typ, advice, _ := strings.Cut(want, " ")
		if err != nil || p.GetPlanType() != typ || len(p.GetAdvice()) != min(len(advice), 1) ||
			!strings.Contains(p.String(), advice) {
			t.Errorf("%s: %v, %v; want %s", sql, p, err, want)
		}
	}
	_, err = b.cluster.Explain(t.Context(), &controlv1.ExplainQueryRequest{Digest: new(digestOf("DO never"))})
	if !errcode.Has(err, errcode.NoSuchDigest) {
		t.Errorf("unknown digest: %v", err)
	}
}

// setRule applies a rule until the test ends.
func (b insightFixture) setRule(t *testing.T, rule *topov1.QueryRule) {
	t.Helper()
	await := func(err error, n int) {
		t.Helper()
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute) // t.Context ends before a cleanup
		defer cancel()
		if err = errors.Join(err, retry.Poll(ctx, 10*time.Millisecond, func() (bool, error) {
			return len(b.gw.rules.Records()) == n && len(b.peer.gw.rules.Records()) == n, nil
		})); err != nil {
			t.Fatal(err)
		}
	}
	before := len(b.gw.rules.Records())
	await(b.topo.SetQueryRule(t.Context(), rule), before+1)
	t.Cleanup(func() { await(b.topo.DeleteQueryRule(context.Background(), rule.GetName()), before) })
}

func (b insightFixture) block(t *testing.T) {
	const point = "SELECT email FROM sbtest1 WHERE id = 1"
	app, root := b.peer.login(t, "app", "shop"), b.dial(t, "shop")
	st, err := b.open(t, "shop", "").Prepare("SELECT email FROM sbtest1 WHERE id = ?")
	if err != nil {
		t.Fatal(err)
	}
	t.Run("digest", func(t *testing.T) {
		b.setRule(t, &topov1.QueryRule{Name: new("bad"), Digest: new(digestOf(point)), Block: new(true)})
		expect(t, app, point, "error 1148")
		expect(t, root, "select `email` from sbtest1 where id=4 -- x", "error 1148")
		mustExec(t, app, "PREPARE p FROM '"+point+"'")
		expect(t, app, "EXECUTE p", "error 1148")
		if _, err := st.Exec(1); !strings.Contains(fmt.Sprint(err), "query rule bad") {
			t.Errorf("prepared: %v", err)
		}
		succeeds(t, app, "SELECT v FROM sbtest1 WHERE id = 1")
		res, err := b.cluster.RuleStatus(t.Context(), b.gw.rules.Records())
		if err != nil || res.GetRules()[0].GetRejected() != 4 {
			t.Errorf("status: %v, %v", res, err)
		}
	})
	if _, err := st.Exec(1); err != nil {
		t.Errorf("after the rule was deleted: %v", err)
	}
	mustExec(t, app, "BEGIN; UPDATE sbtest1 SET v = 7 WHERE id = 1")
	b.setRule(t, &topov1.QueryRule{Name: new("user"), User: new("app"), Keyspace: new("shop"), Block: new(true)})
	expect(t, app, "UPDATE sbtest1 SET v = 8 WHERE id = 1", "error 1148")
	expect(t, app, "COMMIT", "")
	succeeds(t, b.login(t, "app", ""), "SELECT 1")
	if v := firstValue(t, root, "SELECT v FROM sbtest1 WHERE id = 1"); v != "7" {
		t.Errorf("v = %s after a blocked update and COMMIT, want 7", v)
	}
}

func (b insightFixture) limits(t *testing.T) {
	const update = "UPDATE sbtest1 SET v = 3 WHERE id = 1"
	b.setRule(t, &topov1.QueryRule{Name: new("one"), Digest: new(digestOf(update)), MaxConcurrency: new(uint32(1))})
	b.setRule(t, &topov1.QueryRule{
		Name: new("brief"), User: new("app"), Timeout: durationpb.New(100 * time.Millisecond),
	})
	release := b.holdLock(t, "shop", "SELECT * FROM sbtest1 FOR UPDATE")
	results := make(chan string)
	for range 2 {
		c := b.login(t, "app", "shop")
		go func() { results <- runLine(c, update) }()
	}
	if got := <-results; !strings.Contains(got, "error 1226") {
		t.Errorf("the second update: %s", got)
	}
	app := b.login(t, "app", "shop")
	expect(t, app, "SELECT v FROM sbtest1 WHERE id = 1 FOR UPDATE", "error 3024")
	if got := runLine(app, "SELECT v FROM sbtest1 FOR UPDATE"); !strings.Contains(got, "error 3024") {
		t.Errorf("a scatter read: %s", got)
	}
	release()
	if got := <-results; strings.Contains(got, "error") {
		t.Errorf("the first update, which outlasted the timeout: %s", got)
	}
	expect(t, app, update, "")
	awaitCatalog(t, "the slow query", func() bool {
		res, _ := b.cluster.SlowQueries(t.Context(), &controlv1.ListSlowQueriesRequest{
			Digest: new(digestOf("SELECT v FROM sbtest1 WHERE id = ? FOR UPDATE")),
		})
		return len(res.GetQueries()) == 1 && res.GetQueries()[0].GetErrno() == 3024
	})
}

// traceReceiver is an OTLP/gRPC server.
type traceReceiver struct {
	collector.UnimplementedTraceServiceServer
	mu    sync.Mutex
	spans []*otlp.Span
}

func startTraceReceiver(t *testing.T) (r *traceReceiver, url string) {
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	r, server := new(traceReceiver), grpc.NewServer()
	collector.RegisterTraceServiceServer(server, r)
	go func() { _ = server.Serve(lis) }()
	t.Cleanup(server.Stop)
	return r, "http://" + lis.Addr().String()
}

func (r *traceReceiver) Export(
	_ context.Context, req *collector.ExportTraceServiceRequest,
) (*collector.ExportTraceServiceResponse, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, resource := range req.GetResourceSpans() {
		for _, scope := range resource.GetScopeSpans() {
			r.spans = append(r.spans, scope.GetSpans()...)
		}
	}
	return new(collector.ExportTraceServiceResponse), nil
}

func (r *traceReceiver) received() []*otlp.Span {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.spans)
}

func (b insightFixture) traces(t *testing.T) {
	const parent, gathers = "b7ad6b7169203331", 5
	traced := func(sql string, id int, flags string) string {
		return fmt.Sprintf("%s /*secret='1',traceparent='00-%032x-%s-%s'*/", sql, id, parent, flags)
	}
	c := b.login(t, "app", "shop")
	mustExec(t, c, traced("SELECT 1", 9, "00"))
	mustExec(t, c, "SELECT '"+strings.ReplaceAll(traced("", 9, "01"), "'", "")+"' /*traceparent='00-garbage'*/")
	mustExec(t, c, traced("SELECT * FROM sbtest1 WHERE email = 'secret1'", 1, "01"))
	succeeds(t, c, traced("@exec SELECT v FROM sbtest1 WHERE id = 4", 2, "01"))
	expect(t, c, traced("INSERT INTO sbtest1 VALUES (1, 1, 'secret')", 3, "01"), "error 1062")
	mustExec(t, c, "BEGIN; UPDATE sbtest1 SET v = 5; "+traced("COMMIT", 4, "01"))
	mustExec(t, c, traced("WITH RECURSIVE r AS (SELECT id FROM sbtest1 WHERE id = 1 UNION "+
		"SELECT s.id FROM r JOIN sbtest1 s ON s.id = r.id + 3) SELECT COUNT(*) FROM r", gathers, "01"))
	want := []string{
		"1 SELECT shop", "1 SELECT shop > query shop/-80", "1 SELECT shop > query shop/80-",
		"2 SELECT shop", "2 SELECT shop > query shop/80-",
		"3 INSERT shop > query shop/-80 failed", "3 INSERT shop failed",
		"4 COMMIT shop", "4 COMMIT shop > commit shop/-80", "4 COMMIT shop > commit shop/80-",
		"4 COMMIT shop > decide shop/-80", "4 COMMIT shop > finish shop/80-", "4 COMMIT shop > prepare shop/80-",
		"4 COMMIT shop > save record shop/80-",
	}
	// The spans of the last statement follow all others. The plan decides how many it has.
	isGather := func(s *otlp.Span) bool { return s.GetTraceId()[15] == gathers }
	awaitCatalog(t, "the span of a temporary table", func() bool {
		return slices.ContainsFunc(b.receiver.received(), func(s *otlp.Span) bool {
			return isGather(s) && strings.HasPrefix(s.GetName(), "load temporary table shop/")
		})
	})
	names := map[string]string{parent: ""}
	for _, s := range b.receiver.received() {
		names[hex.EncodeToString(s.GetSpanId())] = s.GetName() + " > "
	}
	var got []string
	for _, s := range slices.DeleteFunc(b.receiver.received(), isGather) {
		above, ok := names[hex.EncodeToString(s.GetParentSpanId())]
		line := fmt.Sprintf("%d %s%s", s.GetTraceId()[15], above, s.GetName())
		if s.GetStatus().GetCode() == otlp.Status_STATUS_CODE_ERROR {
			line += " failed"
		}
		got = append(got, line)
		if !ok {
			t.Errorf("span %s has an unknown parent", line)
		}
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		t.Errorf("spans:\n%s\nwant:\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

// noLiterals checks everything that the earlier subtests have left behind.
func (b insightFixture) noLiterals(t *testing.T) {
	root := b.dial(t, "shop")
	mustExec(t, root, "CREATE USER x IDENTIFIED BY 'secret'; ALTER USER x IDENTIFIED BY 'secret'")
	expect(t, root, "SELECT * FROM sbtest1 WHERE email = 'it's secret o'clock'", "error 1064")
	expect(t, root, "SELECT 'secret", "error 1064")
	const misquoted = "SELECT v FROM sbtest1 WHERE email = 'it's secret o'clock'"
	b.setRule(t, &topov1.QueryRule{Name: new("typo"), Digest: new(digestOf(misquoted)), Block: new(true)})
	// The session records a statement before it reads the next.
	blocked := b.dial(t, "")
	expect(t, blocked, misquoted, "error 1148")
	mustExec(t, blocked, "DO 0")
	mustExec(t, blocked, `PREPARE quoted FROM 'SELECT "secret"'; SET sql_mode = 'ANSI_QUOTES'`)
	expect(t, blocked, "EXECUTE quoted", "error 1615")
	mustExec(t, blocked, "DO 0")
	mustExec(t, root, "SELECT SLEEP(0.1), 'secret'; DO 0")
	list, _ := b.cluster.Digests(t.Context(), &controlv1.ListDigestsRequest{Limit: new(uint32(1000))}, nil)
	slow, _ := b.cluster.SlowQueries(t.Context(), new(controlv1.ListSlowQueriesRequest))
	res, err := http.Get("http://" + b.gw.cfg.HTTP + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	metrics, _ := io.ReadAll(res.Body)
	for want, text := range map[string]string{
		"syntax error": list.String(), "SLEEP(?)": slow.String(), "email = ?": fmt.Sprint(b.receiver.received()),
		`pelorus_gateway_query_errors_total{cause="rule",keyspace="shop"} 3`: string(metrics),
	} {
		if !strings.Contains(text, want) || strings.Contains(text, "secret") || strings.Contains(text, "pw-app") {
			t.Errorf("want %s and no secret in:\n%s", want, text)
		}
	}
}

func (b insightFixture) coverage(t *testing.T) {
	_, err := gatewayv1connect.NewInsightServiceClient(http.DefaultClient, "http://"+b.gw.cfg.HTTP).GetDigests(
		t.Context(), rpc.NewRequest(new(gatewayv1.GetDigestsRequest)))
	if !strings.Contains(fmt.Sprint(err), "unauthenticated") {
		t.Errorf("a call without the key: %v", err)
	}
	dead := &bus.Member{
		Topo: b.topo, Log: b.gw.log, Joined: func(uint32) {},
		Describe: func() bus.Gateway { return bus.Gateway{Name: "dead", HTTP: "127.0.0.1:1", InsightKey: "k"} },
	}
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	wg.Go(func() { dead.Run(t.Context()) })
	awaitCatalog(t, "the dead gateway and the traffic", func() bool {
		res, _ := b.cluster.Traffic(t.Context(), new(controlv1.GetTrafficRequest))
		return len(res.GetGateways().GetAnswered()) == 2 && len(res.GetGateways().GetMissing()) == 1 &&
			slices.ContainsFunc(res.GetPoints(), func(p *controlv1.TrafficPoint) bool { return p.GetP99() != nil })
	})
	if got := runLine(b.dial(t, ""), "SHOW PELORUS DIGESTS; SHOW WARNINGS"); !strings.Contains(got, "(dead)") {
		t.Errorf("no warning about the dead gateway:\n%s", got)
	}
}
