package cli

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/url"
	"strings"
	"sync"

	"connectrpc.com/connect"
	"github.com/spf13/cobra"

	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/deploy/host"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/transport"
)

const defaultControl = "127.0.0.1:15000"

// isJoinedHost reports whether this machine has joined a cluster, and the caller can use that.
func isJoinedHost() bool {
	_, err := host.Host{Dir: host.DefaultDir}.Config()
	return err == nil
}

// controlConnection caches the client and token for the control node.
type controlConnection struct {
	mu     sync.Mutex
	client *http.Client
	token  string
}

// controlHTTP sends requests to the control node with the caller's credentials.
type controlHTTP struct{ *app }

// Do implements connect.HTTPClient.
func (a controlHTTP) Do(r *http.Request) (*http.Response, error) {
	client, token, err := a.credentials(r.URL)
	if err != nil {
		return nil, connect.NewError(connect.CodeInvalidArgument, err)
	}
	// Without a token, the caller may have a certificate, which a login must not override.
	if token == "" && a.Cert == "" && a.isPrivate(client, r.URL) {
		token = a.savedToken(r.Context())
	}
	if token != "" {
		r.Header.Set("Authorization", "Bearer "+token)
	}
	return client.Do(r)
}

// isPrivate reports whether a token may be sent with a client from credentials. Only the default
// client can use plain HTTP. The prefix http:// allows that beyond loopback.
func (a controlHTTP) isPrivate(client *http.Client, u *url.URL) bool {
	usesTLS := client != http.DefaultClient || u.Scheme == "https"
	return usesTLS || transport.IsLoopback(u.Host) || strings.HasPrefix(a.ControlAddr, "http://")
}

// credentials uses the flags and the environment, and else the files of a running local cluster or
// of a joined host.
func (a controlHTTP) credentials(u *url.URL) (*http.Client, string, error) {
	c := &a.connection
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.client != nil {
		return c.client, c.token, nil
	}
	// The token is not its flag's default, which --help would print.
	ca, token := a.CA, cmp.Or(a.Token, envOr("PELORUS_TOKEN", ""))
	if ca == "" {
		if local, _ := devcluster.FindAccess(u.Host); local.TLSMode == transport.Required {
			ca = local.Certs.CA()
			if a.Cert == "" {
				token = cmp.Or(token, local.AdminToken)
			}
		}
	}
	if ca+a.Cert == "" && a.ControlAddr == defaultControl && isJoinedHost() {
		var err error
		c.client, err = host.Host{Dir: host.DefaultDir}.AdminClient()
		c.token = token
		return c.client, token, err
	}
	if ca == "" && a.Cert == "" && u.Scheme != "https" {
		if token != "" && !a.isPrivate(http.DefaultClient, u) {
			return nil, "", errWithoutTLS(u)
		}
		return http.DefaultClient, token, nil // not cached: a local control node may be restarting
	}
	if (a.Cert == "") != (a.Key == "") {
		return nil, "", errors.New("--control-cert and --control-key must be given together")
	}
	node, err := transport.OpenFiles(ca, a.Cert, a.Key, slog.New(slog.DiscardHandler))
	if err != nil {
		return nil, "", err
	}
	c.client, c.token = transport.Dialer{Node: node, Role: certs.Control, External: true}.Client(), token
	return c.client, c.token, nil
}

func errWithoutTLS(u *url.URL) error {
	return fmt.Errorf("refusing to send the token without TLS: set --control-ca or PELORUS_CA, or use "+
		"--control http://%s", u.Host)
}

func (a *app) envCommand() *cobra.Command {
	var dir string
	cmd := &cobra.Command{
		Use: "env", Short: "Print shell exports with the local cluster's addresses and credentials", Args: noArgs,
		Example: "  pelorus local env --dir ./pelorus-data",
		RunE: func(*cobra.Command, []string) error {
			local, err := devcluster.ReadAccess(dir)
			if err != nil {
				return localError(err)
			}
			ca := ""
			if local.TLSMode == transport.Required {
				ca = local.Certs.CA()
			}
			for _, v := range [][2]string{
				{"CONTROL", local.Control}, {"GATEWAY", local.Gateway}, {"CA", ca}, {"TOKEN", local.AdminToken},
			} {
				fmt.Fprintf(a.Out, "export PELORUS_%s='%s'\n", v[0], strings.ReplaceAll(v[1], "'", `'\''`))
			}
			return nil
		},
	}
	cmd.Flags().StringVar(&dir, "dir", defaultDir, "directory of the local cluster")
	return cmd
}
