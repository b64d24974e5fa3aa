package devcluster

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/atomicfile"
	"github.com/pelorusdb/pelorus/internal/deploy/provider/process"
	"github.com/pelorusdb/pelorus/internal/security/access"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/transport"
)

const (
	// securityDir holds the CA, the certificates and the API tokens.
	securityDir = "security"
	// certValidity is long because a local cluster is not monitored. `up` and the provider replace
	// a certificate that has less than renewBefore left.
	certValidity, renewBefore = 5 * certs.DefaultValidity, 60 * 24 * time.Hour
)

// Access holds what a client needs to reach a local cluster.
type Access struct {
	// Dir is the cluster's directory.
	Dir, Control, Gateway string
	// TLSMode is transport.Required or transport.Permissive.
	TLSMode string
	// Certs has a certificate for each process role and for role admin.
	Certs certs.Dir
	// The tokens and their file are set only in mode Required.
	AccessFile, AdminToken, ViewerToken string
	// ConsoleToken is an admin token that works without TLS. Each start of a stopped cluster
	// replaces it, because it remains in the history of the browser.
	ConsoleToken string
}

// ReadAccess returns the addresses and credentials of the cluster in dir.
func ReadAccess(dir string) (Access, error) {
	d, err := readDir(dir)
	if err != nil {
		return Access{}, err
	}
	return d.access(), nil
}

// FindAccess returns the credentials for the control node at HOST:PORT if it belongs to a local
// cluster that the current user is running.
func FindAccess(control string) (Access, bool) {
	host, port, _ := net.SplitHostPort(control)
	if host != "127.0.0.1" && host != "localhost" {
		return Access{}, false
	}
	network, _ := os.Readlink("/proc/self/ns/net")
	entries, _ := os.ReadDir("/proc") // without /proc there is no local cluster
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil {
			continue
		}
		proc := filepath.Join("/proc", e.Name())
		cmdline, _ := os.ReadFile(proc + "/cmdline")
		if !bytes.Contains(cmdline, []byte("\x00--listen=127.0.0.1:"+port+"\x00")) {
			continue
		}
		// Another user's process must not choose the files that this one reads and sends.
		status, _ := os.ReadFile(proc + "/status")
		if ns, _ := os.Readlink(proc + "/ns/net"); ns != network ||
			!bytes.Contains(status, fmt.Appendf(nil, "\nUid:\t%d\t", os.Geteuid())) {
			continue
		}
		if dir, name := process.Owner(pid); process.RoleOf(name) == RoleControl {
			a, err := ReadAccess(dir)
			return a, err == nil
		}
	}
	return Access{}, false
}

func (d *directory) securityPath(name string) string { return filepath.Join(d.path, securityDir, name) }

func (d *directory) certs() certs.Dir { return certs.Dir(d.securityPath("certs")) }

func (d *directory) tokenFile(name string) string { return d.securityPath(name + ".token") }

func (d *directory) access() Access {
	a := Access{Dir: d.path, Control: d.state.control(), TLSMode: d.state.TLSMode, Certs: d.certs()}
	if g := d.state.byRole(RoleGateway); len(g) > 0 {
		a.Gateway = addr(g[0])
	}
	if a.TLSMode == transport.Required {
		token := func(name string) string {
			data, _ := os.ReadFile(d.tokenFile(name)) // the control node reports a missing token
			return string(bytes.TrimSpace(data))
		}
		a.AccessFile = d.securityPath("access.yaml")
		a.AdminToken, a.ViewerToken, a.ConsoleToken = token("admin"), token("viewer"), token("console")
	}
	return a
}

// Environment returns the variables that secure a process of the given role as a member of the
// cluster.
func (a Access) Environment(role string) []string {
	prefix := "PELORUS_" + strings.ToUpper(role)
	env := []string{prefix + "_CERTS_DIR=" + string(a.Certs), prefix + "_TLS_MODE=" + a.TLSMode}
	if role == RoleControl {
		env = append(env, prefix+"_ACCESS_FILE="+a.AccessFile)
	}
	return env
}

// secure chooses the TLS mode, which can change only while the cluster is stopped.
func (d *directory) secure(o Options, stopped bool) error {
	s := d.state
	if stopped {
		s.TLSMode = cmp.Or(o.TLSMode, transport.Required)
		s.ServerTLS = cmp.Or(o.ServerTLS, s.ServerTLS)
		return nil
	}
	changesMode := o.TLSMode != "" && o.TLSMode != s.TLSMode
	changesServerTLS := o.ServerTLS != "" && o.ServerTLS != cmp.Or(s.ServerTLS, transport.Auto)
	if changesMode || changesServerTLS {
		return fmt.Errorf("the TLS settings of a running cluster cannot change; run `pelorus down` first: %w",
			ErrConfigMismatch)
	}
	return nil
}

// renewCertificates issues the certificates that are missing or about to expire. Running processes
// reload them.
func (d *directory) renewCertificates(ctx context.Context) error {
	lock, err := d.acquire(ctx, securityDir)
	if err != nil {
		return err
	}
	defer lock.Unlock()
	ca := certs.Authority(d.securityPath("ca"))
	if err := ca.Init(); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	for _, role := range append(certs.ProcessRoles(), certs.Admin) {
		if have, err := certs.Read(d.certs().Cert(role)); err == nil && time.Until(have[0].NotAfter) > renewBefore {
			continue
		}
		if err := ca.Issue(d.certs(), certs.Request{
			Identity: certs.Identity{Role: role, Name: "local"}, Hosts: []string{"127.0.0.1", "localhost"},
			Validity: certValidity,
		}); err != nil {
			return err
		}
	}
	return nil
}

// createCredentials creates the certificates and tokens that are missing. If the cluster is
// stopped, it also replaces the console's token.
func (d *directory) createCredentials(ctx context.Context, stopped bool) error {
	if err := d.renewCertificates(ctx); err != nil {
		return err
	}
	for _, t := range []struct {
		file, name string
		role       certs.Role
	}{{"admin", "local", certs.Admin}, {"viewer", "viewer", certs.Viewer}, {"console", "console", certs.Admin}} {
		console := t.file == "console"
		if _, err := os.Stat(d.tokenFile(t.file)); err == nil && !(console && stopped) {
			continue
		}
		var token string
		if err := access.EditFile(d.securityPath("access.yaml"), func(f *access.File) error {
			f.Remove(t.name)
			// These tokens have no expiry. They are stored beside the CA's key, which can issue an
			// admin certificate at any time, so an expiry would only lock their owner out.
			token = f.Add(t.name, t.role, time.Time{})
			if console || t.role == certs.Viewer { // both are for a browser, which lacks the CA
				f.AllowLoopbackHTTP(t.name)
			}
			return nil
		}); err != nil {
			return err
		}
		if err := atomicfile.Write(d.tokenFile(t.file), []byte(token+"\n"), 0o600); err != nil {
			return err
		}
	}
	return nil
}

// adminClient calls the processes of one role with the admin certificate.
type adminClient struct {
	d    *directory
	role certs.Role
}

// Do implements connect.HTTPClient.
func (c adminClient) Do(r *http.Request) (*http.Response, error) {
	client, ok := c.d.clients.Load(c.role)
	if !ok {
		a := c.d.access()
		node, err := transport.Open(transport.Config{CertsDir: string(a.Certs), Mode: a.TLSMode}, certs.Admin,
			slog.New(slog.DiscardHandler))
		if err != nil {
			return nil, err
		}
		client, _ = c.d.clients.LoadOrStore(c.role, transport.Dialer{Node: node, Role: c.role}.Client())
	}
	return client.(*http.Client).Do(r)
}
