package gateway

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/version"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

const (
	// A primary's login is tested every loginRetry until it works, and then only after a login has
	// failed there. An idle gateway thus leaves the servers alone.
	loginRetry    = 2 * time.Second
	loginTimeout  = 5 * time.Second
	maxLoginTests = 8
)

// loginCheck is the result of testing the gateway's own login on the primaries.
type loginCheck struct {
	problem atomic.Pointer[string]
	// accepted and rejected are true once any server has accepted or rejected the gateway.
	accepted, rejected atomic.Bool
}

// misconfigured reports whether the password or TLS settings have never worked. A later failure
// does not count, because it could remove all gateways from a load balancer at once.
func (c *loginCheck) misconfigured() bool { return c.rejected.Load() && !c.accepted.Load() }

// loginTest is the state of the test on one primary.
type loginTest struct {
	passed       bool
	poolFailures uint64 // pool.Stats.LoginFailures before the test that passed
	failures     int
	problem      string
}

// checkLogins tests the login on each serving primary until ctx ends.
func (g *gateway) checkLogins(ctx context.Context) {
	var previous map[*pool.Pool]*loginTest
	_ = retry.Poll(ctx, loginRetry, func() (bool, error) { // it ends only with ctx
		tests := map[*pool.Pool]*loginTest{}
		var group errgroup.Group
		group.SetLimit(maxLoginTests)
		for _, ks := range g.targets.Current().Keyspaces {
			for _, sh := range ks.Shards {
				if sh.Primary == nil || tests[sh.Primary.Pool] != nil {
					continue
				}
				test := previous[sh.Primary.Pool]
				if test == nil {
					test = new(loginTest)
				}
				tests[sh.Primary.Pool] = test
				if !test.passed || sh.Primary.Pool.Stats().LoginFailures != test.poolFailures {
					group.Go(func() error { g.logins.run(ctx, test, sh.Primary.Pool, ks.Name+"/"+sh.Name); return nil })
				}
			}
		}
		_ = group.Wait() // the functions return nil
		previous = tests
		g.logins.problem.Store(new(summarizeLogins(tests)))
		return false, nil
	})
}

func (c *loginCheck) run(ctx context.Context, test *loginTest, p *pool.Pool, shard string) {
	ctx, cancel := context.WithTimeout(ctx, loginTimeout)
	defer cancel()
	poolFailures := p.Stats().LoginFailures
	err := p.CheckLogin(ctx)
	if err == nil {
		c.accepted.Store(true)
		*test = loginTest{passed: true, poolFailures: poolFailures}
		return
	}
	// A full server says nothing about the password or the certificates.
	if pool.IsBusy(err) {
		return
	}
	if errno.IsLoginDenied(err) || errors.Is(err, client.ErrTLS) {
		c.rejected.Store(true)
	}
	test.failures++
	if test.failures > 1 { // one failure is normal during a reparent
		test.problem = fmt.Sprintf("cannot log in to the primary of %s: %.300v", shard, err)
	}
}

func summarizeLogins(tests map[*pool.Pool]*loginTest) string {
	var problems []string
	for _, test := range tests {
		if test.problem != "" {
			problems = append(problems, test.problem)
		}
	}
	switch len(problems) {
	case 0:
		return ""
	case 1:
		return problems[0]
	}
	return fmt.Sprintf("%s (%s %s affected)", slices.Min(problems), prose.Count(len(problems), "shard"),
		prose.Pick(len(problems), "is", "are"))
}

// describe returns the gateway's registration.
func (g *gateway) describe(listen net.Addr) bus.Gateway {
	info := bus.Gateway{
		ID: g.id, Name: gatewayName(listen), Release: version.Version, Cell: g.cfg.Cell, Security: g.node.Report(),
		Address: g.node.Advertise(listen.String()), HTTP: g.httpAddress(),
		InsightKey: g.insightKey, Started: g.started,
	}
	if problem := g.logins.problem.Load(); problem != nil {
		info.Problem = *problem
	}
	return info
}
