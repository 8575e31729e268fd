// Prints the blocks that changed between two VolumeSnapshots, as a backup tool in a pod gets them: with the specification's own client.
//
//	changed-blocks NAMESPACE EARLIER LATER
package main

import (
	"context"
	"log"
	"os"

	"github.com/kubernetes-csi/external-snapshot-metadata/pkg/iterator"
	"k8s.io/client-go/rest"
)

func main() {
	if len(os.Args) != 4 {
		log.Fatal("usage: changed-blocks NAMESPACE EARLIER LATER")
	}
	config, err := rest.InClusterConfig()
	if err != nil {
		log.Fatal(err)
	}
	clients, err := iterator.BuildClients(config)
	if err != nil {
		log.Fatal(err)
	}
	err = iterator.GetSnapshotMetadata(context.Background(), iterator.Args{
		Clients:          clients,
		Emitter:          &iterator.JSONEmitter{Writer: os.Stdout},
		Namespace:        os.Args[1],
		PrevSnapshotName: os.Args[2],
		SnapshotName:     os.Args[3],
	})
	if err != nil {
		log.Fatal(err)
	}
}
