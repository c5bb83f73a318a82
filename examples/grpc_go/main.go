// Creates, lists, watches and deletes a ConfigMap, with only cluster.proto and a token.
// docs/grpc.md has the protoc line that generates the package wherryv1.
//
//	TOKEN=... go run . HOST:PORT ca.crt
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"

	pb "example.com/client/wherryv1"
)

const namespace, name = "default", "hello-go"

func main() {
	token := os.Getenv("TOKEN")
	if len(os.Args) != 3 || token == "" {
		log.Fatal("usage: TOKEN=... go run . HOST:PORT ca.crt")
	}
	tls := must(credentials.NewClientTLSFromFile(os.Args[2], ""))
	connection := must(grpc.NewClient(os.Args[1], grpc.WithTransportCredentials(tls)))
	defer connection.Close()
	cluster := pb.NewClusterClient(connection)
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	ctx = metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+token)
	maps := &pb.Resource{Version: "v1", Plural: "configmaps"}

	object := fmt.Appendf(nil, `{"metadata": {"name": %q}, "data": {"colour": "blue"}}`, name)
	created := must(cluster.Create(ctx, &pb.CreateRequest{Resource: maps, Namespace: namespace, Object: object}))
	fmt.Println("created", nameOf(created.Object))

	fields := "metadata.name=" + name
	list := must(cluster.List(ctx, &pb.ListRequest{Resource: maps, Namespace: namespace, Fields: fields}))
	for _, item := range list.Items {
		fmt.Println("listed", nameOf(item))
	}

	// A watch from the list's revision misses nothing, not even what happens before it begins.
	must(cluster.Delete(ctx, &pb.DeleteRequest{Resource: maps, Namespace: namespace, Name: name}))
	watch := must(cluster.Watch(ctx, &pb.WatchRequest{Resource: maps, Namespace: namespace, Fields: fields, Revision: list.Revision}))
	for {
		for _, event := range must(watch.Recv()).Events {
			if event.Type == pb.Event_DELETED {
				fmt.Println("watched", event.Type, nameOf(event.Object))
				return
			}
		}
	}
}

func nameOf(data []byte) string {
	var object struct{ Metadata struct{ Name string } }
	if err := json.Unmarshal(data, &object); err != nil {
		log.Fatal(err)
	}
	return object.Metadata.Name
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
