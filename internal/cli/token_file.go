package cli

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"
	"go.yaml.in/yaml/v4"

	"github.com/pelorusdb/pelorus/internal/api/hostv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/security/access"
)

// accessFile is the file that the token commands work on: that of a cluster of joined hosts, or one
// on this machine.
type accessFile struct {
	app       *app
	path      string
	inCluster bool
}

func (f *accessFile) addFlags(cmd *cobra.Command) {
	cmd.Flags().StringVar(&f.path, "access-file", "/etc/pelorus/access.yaml", "the control nodes' access file")
	cmd.Flags().BoolVar(&f.inCluster, "cluster", false,
		"use the file that a cluster of joined hosts keeps (the default on such a host)")
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) error {
		hasPath := cmd.Flags().Changed("access-file")
		if hasPath && f.inCluster {
			return usagef("--access-file and --cluster exclude each other")
		}
		f.inCluster = f.inCluster || !hasPath && isJoinedHost()
		return nil
	}
}

// load also returns the text of a cluster's file.
func (f *accessFile) load(ctx context.Context) (_ access.File, text []byte, _ error) {
	if !f.inCluster {
		file, err := access.LoadFile(f.path)
		return file, nil, err
	}
	res, err := call(ctx, f.app, f.app.control().Hosts.ReadAccessFile, &hostv1.ReadAccessFileRequest{})
	if err != nil {
		return access.File{}, nil, err
	}
	file, err := access.ParseFile(res.GetText())
	return file, res.GetText(), err
}

func (f *accessFile) edit(ctx context.Context, edit func(*access.File) error) error {
	if !f.inCluster {
		return access.EditFile(f.path, edit)
	}
	file, previous, err := f.load(ctx)
	if err != nil {
		return err
	}
	if err := edit(&file); err != nil {
		return err
	}
	text, err := yaml.Marshal(file)
	if err != nil {
		return err
	}
	res, err := call(ctx, f.app, f.app.control().Hosts.WriteAccessFile,
		&hostv1.WriteAccessFileRequest{Previous: previous, Text: text})
	if len(res.GetBehind()) > 0 {
		f.app.warn(fmt.Sprintf("the change has not reached %s yet", prose.List(res.GetBehind(), 3)))
	}
	return err
}

func (a *app) tokenOIDC(target *accessFile) *cobra.Command {
	return &cobra.Command{
		Use: "oidc FILE", Short: "Set the OIDC issuer to the key oidc of a YAML file, or remove it if there is none",
		Args: exactArgs("FILE"), Example: "  pelorus security token oidc issuer.yaml",
		RunE: func(cmd *cobra.Command, args []string) error {
			source, err := access.LoadFile(args[0])
			if err != nil {
				return err
			}
			return target.edit(cmd.Context(), func(f *access.File) error {
				f.OIDC = source.OIDC
				return nil
			})
		},
	}
}
