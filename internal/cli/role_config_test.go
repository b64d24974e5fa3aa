package cli

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func configFile(t *testing.T, text string, mode os.FileMode) string {
	path := filepath.Join(t.TempDir(), "role.yaml")
	if err := errors.Join(os.WriteFile(path, []byte(text), mode), os.Chmod(path, mode)); err != nil {
		t.Fatal(err)
	}
	return path
}

const tabletConfig = `
alias: zone1-101
keyspace: file
shard: -08
host: &ip 10.0.0.1
bind: *ip
etcd: [a, b]
allowed-hosts: [file]
server-option: ["sql_mode = A,B", x]
buffer-pool-bytes: 1GiB
`

func TestConfigPrecedence(t *testing.T) {
	t.Setenv("PELORUS_TABLET_CONFIG", configFile(t, tabletConfig, 0o644))
	t.Setenv("PELORUS_TABLET_KEYSPACE", "environment")
	cmd := new(app).tabletRole()
	if err := errors.Join(cmd.ParseFlags([]string{"--alias=zone1-102", "--allowed-hosts=flag"}),
		fromEnvironment(cmd, "tablet", os.LookupEnv), fromConfigFile(cmd)); err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]string{
		"alias": "zone1-102", "keyspace": "environment", "shard": "-08", "bind": "10.0.0.1", "etcd": "[a,b]",
		"allowed-hosts": "[flag]", "server-option": `["sql_mode = A,B",x]`, "buffer-pool-bytes": "1GiB",
	} {
		if got := cmd.Flags().Lookup(name).Value.String(); got != want {
			t.Errorf("%s is %s, want %s", name, got, want)
		}
	}
}

func TestWrongSetupsFailAtStart(t *testing.T) {
	tablet := "alias: z-1\nkeyspace: k\nshard: '-'\netcd: e\ncredentials: c\nserver-binary: /m\ninsecure: true\n" +
		"dir: " + t.TempDir() + "\n"
	for _, c := range []struct{ role, config, want string }{
		{"topo", "name: a\ndata_dir: x", `line 2: unknown key "data_dir"`},
		{"control", "token: x", `unknown key "token"`},
		{"control", "config: x", `unknown key "config"`},
		{"control", "name: a\nname: b", "repeated"},
		{"control", "name: a\n---\nlisten: b", "one YAML document"},
		{"control", "", "one YAML document"},
		{"control", "certs-dir:", "expected a value"},
		{"control", "listen: [a]", "expected a value"},
		{"gateway", "require-tls: maybe", "line 1: require-tls"},
		{"gateway", "cell: a", "needs --credentials"},
		{"gateway", "credentials: " + configFile(t, "", 0o666), "can change the file"},
		{"tablet", "keyspace: k", "alias"},
		{"tablet", tablet + "host: 127.0.0.13", "--bind is 127.0.0.1"},
		{"tablet", tablet + "host: 10.0.0.1\nbind: 0.0.0.0", "--server-bind is 127.0.0.1"},
		{"tablet", tablet + "bind: 10.0.0.1", "--host 127.0.0.1"},
		{"tablet", tablet + "host: 0.0.0.0", "cannot connect to --host"},
	} {
		code, _, errOut := run(t, "", "run", c.role, "--config", configFile(t, c.config, 0o644))
		if code == 0 || !strings.Contains(errOut, c.want) {
			t.Errorf("%s with %q: exit code %d, %q; want %q", c.role, c.config, code, errOut, c.want)
		}
	}
}

func TestReadableSecretsAreReported(t *testing.T) {
	for _, flag := range []string{"credentials", "token-file"} {
		for mode, want := range map[os.FileMode]bool{0o640: false, 0o644: true} {
			var log strings.Builder
			flags := new(app).controlCommand().Flags()
			err := errors.Join(flags.Set(flag, configFile(t, "", mode)),
				checkFileModes(flags, slog.New(slog.NewTextHandler(&log, nil))))
			if err != nil || strings.Contains(log.String(), "chmod") != want {
				t.Errorf("--%s with mode %v: %v, %q", flag, mode, err, log.String())
			}
		}
	}
}

func FuzzConfig(f *testing.F) {
	f.Add([]byte(tabletConfig))
	f.Add([]byte("etcd: &a [*a]"))
	f.Fuzz(func(t *testing.T, text []byte) {
		flags := new(app).tabletRole().Flags()
		if err := flags.Set("alias", "kept"); err != nil {
			t.Fatal(err)
		}
		err := applyConfig(flags, text)
		if flags.Lookup("alias").Value.String() != "kept" {
			t.Errorf("the file overrode a flag (error: %v)", err)
		}
	})
}
