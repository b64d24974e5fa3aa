package devcluster

import (
	"fmt"
	"net/url"
	"path/filepath"
	"strings"

	"github.com/pelorusdb/pelorus/internal/deploy/provider"
	"github.com/pelorusdb/pelorus/internal/deploy/provider/process"
)

// bufferPoolBytes is small so that a dozen servers fit on a laptop.
const bufferPoolBytes = 64 << 20

func (d *directory) command(p *member) process.Command {
	return process.Command{
		Name: p.Name, Binary: p.Binary, Args: append(provider.Args(p.instance()), d.args(p)...), Env: d.environment(p),
	}
}

// args returns the flags that the local cluster chooses. Older and newer binaries (--bin) must
// accept them too.
func (d *directory) args(p *member) []string {
	s := d.state
	etcd := []string{"--etcd=" + strings.Join(s.endpoints(), ",")}
	if s.Prefix != "" {
		etcd = append(etcd, "--etcd-prefix="+s.Prefix)
	}
	switch p.Role {
	case RoleTopo:
		return []string{
			"--data-dir=" + filepath.Join(d.path, topoDir), fmt.Sprintf("--client-port=%d", p.Port),
			fmt.Sprintf("--peer-port=%d", p.SidePort),
		}
	case RoleControl:
		return append(etcd, fmt.Sprintf("--listen=127.0.0.1:%d", p.Port))
	case RoleGateway:
		return append(etcd, fmt.Sprintf("--listen=127.0.0.1:%d", p.Port),
			fmt.Sprintf("--http=127.0.0.1:%d", p.SidePort), "--credentials="+d.credentials())
	case RoleTablet:
		return append(etcd, "--dir="+d.group().TabletDir(p.Tablet),
			fmt.Sprintf("--port=%d", p.Port), "--host=127.0.0.1", fmt.Sprintf("--server-port=%d", p.SidePort),
			"--server-binary="+p.Server.Path,
			fmt.Sprintf("--buffer-pool-bytes=%d", bufferPoolBytes), "--credentials="+d.credentials())
	}
	panic("no such role: " + p.Role)
}

// environment returns the remaining settings. A new one belongs here, because an older binary
// (--bin) rejects an unknown flag but ignores an unknown environment variable.
func (d *directory) environment(p *member) []string {
	env, prefix := d.access().Environment(p.Role), "PELORUS_"+strings.ToUpper(p.Role)
	if p.Role == RoleControl {
		env = append(env, prefix+"_CREDENTIALS="+d.credentials())
	}
	if p.Role == RoleGateway {
		env = append(env, prefix+"_REUSE_PORT=true")
	}
	if d.state.BackupURL != "" {
		env = append(env, prefix+"_BACKUP_URL="+d.state.BackupURL)
	} else if p.Role == RoleControl {
		binlogs := url.URL{Scheme: "file", Path: filepath.Join(d.path, binlogDir)}
		env = append(env, prefix+"_BINLOG_URL="+binlogs.String())
	}
	if d.state.BackupKeyFile != "" {
		env = append(env, prefix+"_BACKUP_KEY_FILE="+d.state.BackupKeyFile)
	}
	if d.state.ServerTLS != "" {
		env = append(env, prefix+"_SERVER_TLS="+d.state.ServerTLS)
	}
	if len(d.state.Etcd) > 0 && strings.HasPrefix(d.state.Etcd[0], "http://") {
		env = append(env, prefix+"_INSECURE=true") // the operator chose a plaintext etcd
	}
	return env
}
