package etcd_test

import (
	"context"
	"fmt"
	"log/slog"
	"net/url"
	"os"
	"path/filepath"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3client"

	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/certs/certstest"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/etcd"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestExternalEtcd uses etcd's own listeners and access control.
func TestExternalEtcd(t *testing.T) {
	check := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dir, cfg := certstest.Issue(t, certstest.NewCA(t), "127.0.0.1"), embed.NewConfig()
	endpoint := url.URL{Scheme: "https", Host: fmt.Sprint("127.0.0.1:", servers.FreePort(t))}
	cfg.Dir, cfg.LogLevel, cfg.BcryptCost, cfg.TickMs, cfg.ElectionMs = t.TempDir(), "fatal", 4, 10, 100
	cfg.ListenClientUrls, cfg.ListenPeerUrls = []url.URL{endpoint}, nil
	info := &cfg.ClientTLSInfo
	info.TrustedCAFile, info.CertFile, info.KeyFile, info.ClientCertAuth = dir.CA(), dir.Cert(certs.Topo),
		dir.Key(certs.Topo), true
	server, err := embed.StartEtcd(cfg)
	check(nil, err)
	defer server.Close()
	<-server.Server.ReadyNotify()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	admin := v3client.New(server.Server)
	defer admin.Close()
	for _, user := range []string{"root", "login", "127.0.0.1"} {
		check(admin.UserAdd(ctx, user, "secret"))
		check(admin.RoleAdd(ctx, user))
		check(admin.UserGrantRole(ctx, user, user))
		check(admin.RoleGrantPermission(ctx, user, "/pelorus/"+user, "",
			clientv3.PermissionType(clientv3.PermReadWrite)))
	}
	check(admin.AuthEnable(ctx))
	byCert := etcd.Auth{CAFile: dir.CA(), CertFile: dir.Cert(certs.Gateway), KeyFile: dir.Key(certs.Gateway)}
	byPassword := byCert
	byPassword.Username, byPassword.PasswordFile = "login", filepath.Join(t.TempDir(), "password")
	check(nil, os.WriteFile(byPassword.PasswordFile, []byte("secret\n"), 0o600))
	for user, auth := range map[string]etcd.Auth{"127.0.0.1": byCert, "login": byPassword} {
		store, err := etcd.Open(etcd.Config{
			Endpoints: []string{endpoint.String()}, Auth: auth, DialTimeout: time.Minute,
			Logger: slog.New(slog.DiscardHandler),
		})
		check(nil, err)
		lease, err := store.Grant(ctx, time.Minute)
		check(nil, err)
		check(store.Txn(ctx, nil, []topo.Op{{Key: user, Lease: lease}}))
		check(store.KeepAlive(ctx, lease))
		// etcd forgets its tokens when it restarts or a user changes.
		check(server.Server.AuthStore().UserChangePassword(&etcdserverpb.AuthUserChangePasswordRequest{
			Name: user, Password: "secret",
		}))
		check(store.KeepAlive(ctx, lease))
		if _, err := store.Txn(ctx, nil, []topo.Op{{Key: "root"}}); err == nil {
			t.Errorf("%s wrote a forbidden key", user)
		}
		store.Close()
	}
}
