package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

const deploymentInterval, addressTimeout = time.Second, 3 * time.Second

// checkBindAddresses returns an error if connections to Host cannot arrive where the agent and its
// server listen. Two different addresses beyond loopback are accepted, because NAT may join them.
func (c *Config) checkBindAddresses(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, addressTimeout)
	defer cancel()
	advertised, err := net.DefaultResolver.LookupIP(ctx, "ip", c.Host)
	if err != nil {
		return nil // a DNS outage must not keep an agent down
	}
	check := func(flag, bind string) error {
		ip := net.ParseIP(bind)
		if ip == nil || ip.IsUnspecified() || slices.ContainsFunc(advertised, ip.Equal) {
			return nil
		}
		// Address translation can connect two different addresses, unless one is loopback.
		if !ip.IsLoopback() && !net.ParseIP(c.Host).IsLoopback() {
			return nil
		}
		return fmt.Errorf("other nodes connect to --host %s, but %s is %s; give both the same address",
			c.Host, flag, bind)
	}
	if net.ParseIP(c.Host).IsUnspecified() {
		return fmt.Errorf("other nodes cannot connect to --host %s; give this host's own address", c.Host)
	}
	bind, _, _ := net.SplitHostPort(c.Listen) // it was validated
	if c.Adopt != "" {
		return check("--bind", bind)
	}
	return errors.Join(check("--bind", bind), check("--server-bind", c.ServerBind))
}

// deploymentState describes how the running server differs from the agent's configuration.
type deploymentState struct {
	addressError, pendingOptions atomic.Pointer[string]
	initializing                 atomic.Bool
}

func (d *deploymentState) report(s *tabletv1.FullStatus) {
	s.AddressError = cmp.Or(d.addressError.Load(), new(""))
	s.PendingOptions = cmp.Or(d.pendingOptions.Load(), new(""))
	s.Initializing = new(d.initializing.Load())
}

// checkDeployment compares the running server with the configuration until they agree. The
// configuration does not change while the agent runs.
func (a *Agent) checkDeployment(ctx context.Context) {
	reached := false
	_ = retry.Poll(ctx, deploymentInterval, func() (bool, error) { // it fails only with ctx
		if !a.isReconciled() {
			return false, nil
		}
		var pending []string
		if a.srv != nil {
			pending = a.srv.PendingOptions()
			a.deployment.pendingOptions.Store(new(strings.Join(pending, ", ")))
		}
		if !reached {
			problem := a.addressProblem(ctx, pending)
			a.deployment.addressError.Store(&problem)
			reached = problem == ""
		}
		return reached && len(pending) == 0, nil
	})
}

// addressProblem connects to the server's advertised address. A timeout is not a problem, because a
// host behind NAT may be unable to reach its own public address.
func (a *Agent) addressProblem(ctx context.Context, pending []string) string {
	ctx, cancel := context.WithTimeout(ctx, addressTimeout)
	defer cancel()
	addr := a.ownServerAddr()
	conn, err := client.Dial(ctx, client.Config{Addr: addr, User: a.creds.DBA.User, Password: a.creds.DBA.Secret()})
	if err == nil {
		_ = conn.Close() // only the login matters
	}
	if !errors.Is(err, syscall.ECONNREFUSED) {
		return ""
	}
	problem := "the server refuses connections at its advertised address " + addr
	if slices.Contains(pending, "bind-address") || slices.Contains(pending, "port") {
		return problem + "; it keeps its former address until you restart it with pelorus tablet stop and start"
	}
	return problem + "; compare --host and --server-port with the server's bind_address and port"
}
